//! Answers as transcripts, and what holds for all of them.
//!
//! `testdata/answers.txt` tells a story: `+` and `-` are names that appear and vanish, `?` is a question, and what
//! follows is the answer. With `WEFT_REWRITE_TRANSCRIPTS` set, it is written anew.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use domain::base::iana::{Class, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::AllRecordData;
use proptest::prelude::*;

use super::*;
use crate::{AddressRecord, ZoneChange};

/// Builds a query as a client would send it.
fn question(name: &str, kind: Rtype, datagram_bytes: Option<u16>) -> Vec<u8> {
    let name: Name<Vec<u8>> = name.parse().expect("a name");
    let mut message = MessageBuilder::new_vec();
    message.header_mut().set_id(0x1234);
    message.header_mut().set_rd(true);
    let mut questions = message.question();
    questions.push((name, kind, Class::IN)).expect("room");
    let mut additional = questions.additional();
    if let Some(bytes) = datagram_bytes {
        let set = |opt: &mut domain::base::message_builder::OptBuilder<'_, _>| {
            opt.set_udp_payload_size(bytes);
            Ok(())
        };
        additional.opt(set).expect("room");
    }
    additional.finish()
}

/// A reply as text: what the header says, then the records, those of one section in order.
fn show(reply: &[u8]) -> String {
    let message = Message::from_octets(reply).expect("a message");
    let header = message.header();
    let mut text = format!("  {}", header.rcode());
    let flags = [
        (header.aa(), "aa"),
        (header.tc(), "tc"),
        (header.rd(), "rd"),
        (header.ra(), "ra"),
    ];
    for (_, name) in flags.iter().filter(|(is_set, _)| *is_set) {
        let _ = write!(text, " {name}");
    }
    let _ = writeln!(text, ", {} bytes", reply.len());
    let mut sections: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for item in message.iter() {
        let (record, section) = item.expect("it can be read");
        let at = format!("{section:?}").to_lowercase();
        if record.rtype() == Rtype::OPT {
            let opt = message.opt().expect("it is there");
            let code = opt.rcode(message.header());
            let line = format!("opt {} bytes, {code}", opt.udp_payload_size());
            sections.entry(at).or_default().push(line);
            continue;
        }
        let (owner, ttl, class) = (record.owner(), record.ttl().as_secs(), record.class());
        let record = record
            .to_record::<AllRecordData<_, _>>()
            .expect("its data can be read")
            .expect("every type is known");
        let line = format!(
            "{owner}. {ttl} {class} {} {}",
            record.rtype(),
            record.data()
        );
        sections.entry(at).or_default().push(line);
    }
    for (section, mut lines) in sections {
        lines.sort();
        for line in lines {
            let _ = writeln!(text, "  {section}: {line}");
        }
    }
    text
}

struct Story {
    zone: Zone,
    responder: Responder,
}

impl Story {
    fn new() -> Self {
        Self {
            zone: Zone::new(Hostname::parse("weave.local").expect("a name")),
            responder: Responder::new(1, [7; 32]),
        }
    }

    fn change(&mut self, line: &str) -> Option<()> {
        let mut words = line.split_whitespace();
        let (sign, name, address) = (words.next()?, words.next()?, words.next()?);
        let live = AddressRecord {
            hostname: Hostname::parse(name).expect("a name"),
            address: address.parse().expect("an address"),
            origin: wire::PeerName::UNKNOWN,
            is_external: false,
        };
        self.zone.apply(match sign {
            "+" => ZoneChange::Added(live),
            _ => ZoneChange::Removed(live),
        });
        Some(())
    }

    /// `? TYPE NAME [tcp|BYTES]`.
    fn ask(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let way = words.get(3).copied().unwrap_or_default();
        let transport = match way {
            "tcp" => Transport::Stream,
            _ => Transport::Datagram,
        };
        let kind = words[1].parse().expect("a type");
        let message = question(words[2], kind, way.parse().ok());
        match self.responder.answer(&self.zone, &message, transport) {
            QueryAction::Reply(reply) => show(reply),
            QueryAction::Forward { limit } => format!("  forwarded, at most {limit} bytes back\n"),
            QueryAction::Wait => "  waits\n".to_owned(),
            QueryAction::Ignore => "  ignored\n".to_owned(),
        }
    }
}

#[test]
fn responses_match_the_recorded_transcript() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/answers.txt");
    let text = std::fs::read_to_string(path).expect("the transcript is there");
    let mut story = Story::new();
    let mut told = String::new();
    for line in text.lines().filter(|line| !line.starts_with("  ")) {
        let _ = writeln!(told, "{line}");
        if line.starts_with('?') {
            told.push_str(&story.ask(line));
        } else if line.starts_with(['+', '-']) {
            story.change(line).expect("a name and an address");
        }
    }
    if std::env::var_os("WEFT_REWRITE_TRANSCRIPTS").is_some() {
        std::fs::write(path, &told).expect("writable");
    }
    assert_eq!(told, text);
}

#[test]
fn each_of_three_addresses_comes_first_a_third_of_the_time() {
    let mut story = Story::new();
    for last in 1..=3 {
        story.change(&format!("+ web.weave.local 10.32.0.{last}"));
    }
    let asked = question("web.weave.local.", Rtype::A, None);
    let mut firsts = [0; 3];
    for _ in 0..3000 {
        let answer = story
            .responder
            .answer(&story.zone, &asked, Transport::Datagram);
        let QueryAction::Reply(reply) = answer else {
            panic!("{answer:?}");
        };
        // The first record's address follows the question and that record's header.
        let last = reply[asked.len() + 15];
        firsts[usize::from(last - 1)] += 1;
    }
    assert!(
        firsts.iter().all(|count| (880..1120).contains(count)),
        "{firsts:?}"
    );
}

#[test]
fn messages_that_are_not_valid_queries_are_ignored_or_rejected() {
    let mut story = Story::new();
    let mut answer = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut message = question("web.weave.local.", Rtype::A, Some(1232));
        change(&mut message);
        match story
            .responder
            .answer(&story.zone, &message, Transport::Datagram)
        {
            QueryAction::Reply(reply) => show(reply),
            other @ (QueryAction::Forward { .. } | QueryAction::Wait | QueryAction::Ignore) => {
                format!("{other:?}")
            }
        }
    };

    assert_eq!(answer(&|message| message.truncate(11)), "Ignore");
    assert_eq!(answer(&|message| message[2] |= 0x80), "Ignore", "a reply");
    let status = answer(&|message| message[2] |= 0x10);
    assert_eq!(status, "  NOTIMP rd ra, 12 bytes\n");

    let malformed = "  FORMERR rd ra, 12 bytes\n";
    assert_eq!(answer(&|message| message.truncate(20)), malformed);
    assert_eq!(
        answer(&|message| message[5] = 2),
        malformed,
        "two questions"
    );

    // A name whose first label points to itself.
    assert_eq!(
        answer(&|message| message[12..14].copy_from_slice(&[0xc0, 12])),
        malformed
    );

    let too_new = answer(&|message| {
        let version = message.len() - 5;
        message[version] = 1;
    });
    assert!(too_new.contains("BADVERS"), "{too_new}");
}

proptest! {
    #[test]
    fn a_response_never_exceeds_the_size_that_the_client_accepts(
        addresses in 0_usize..700,
        datagram_bytes in prop::option::of(any::<u16>()),
        name in "[a-z]{1,63}(\\.[a-z]{1,63}){0,2}",
        is_stream: bool,
    ) {
        let mut story = Story::new();
        let name = format!("{name}.weave.local.");
        for at in 0..addresses {
            story.change(&format!("+ {name} 10.32.{}.{}", at / 256, at % 256));
        }

        let asked = question(&name, Rtype::A, datagram_bytes);
        let limit = match (is_stream, datagram_bytes) {
            (true, _) => 65_535,
            (false, None) => 512,
            (false, Some(bytes)) => usize::from(bytes).clamp(512, 4096),
        };
        let transport = if is_stream { Transport::Stream } else { Transport::Datagram };

        let answer = story.responder.answer(&story.zone, &asked, transport);
        let QueryAction::Reply(reply) = answer else {
            panic!("{answer:?}");
        };

        prop_assert!(reply.len() <= limit);
        let message = Message::from_octets(reply).expect("a message");
        let count = usize::from(message.header_counts().ancount());
        prop_assert_eq!(message.header().tc(), count < addresses);
        if count < addresses {
            prop_assert!(reply.len() + ADDRESS_BYTES > limit - 11, "there was room for more");
        }
        prop_assert_eq!(message.opt().is_some(), datagram_bytes.is_some());
    }

    #[test]
    fn arbitrary_messages_get_at_most_a_small_response_with_their_id(mut bytes in prop::collection::vec(any::<u8>(), 0..80), is_question: bool) {
        if is_question && bytes.len() > 5 {
            bytes[2] = 1;
            bytes[4..6].copy_from_slice(&[0, 1]);
        }
        let mut story = Story::new();
        let answer = story.responder.answer(&story.zone, &bytes, Transport::Datagram);
        if let QueryAction::Reply(reply) = answer {
            prop_assert!(reply.len() <= 512 && reply[..2] == bytes[..2]);
        }
    }
}

#[test]
fn a_client_in_a_project_gets_no_other_projects_short_name() {
    let mut zone = Zone::new(Hostname::parse("weave.local").unwrap());
    for (name, last) in [
        ("db.shop", 1),
        ("db.internal.shop", 2),
        ("db", 3),
        ("cache", 4),
    ] {
        zone.apply(ZoneChange::Added(AddressRecord {
            hostname: Hostname::parse(&format!("{name}.weave.local")).unwrap(),
            address: [10, 32, 0, last].into(),
            origin: wire::PeerName::UNKNOWN,
            is_external: false,
        }));
    }
    for name in ["app.shop", "old.internal.shop"] {
        let gone = AddressRecord {
            hostname: Hostname::parse(&format!("{name}.weave.local")).unwrap(),
            address: [10, 32, 0, 5].into(),
            origin: wire::PeerName::UNKNOWN,
            is_external: false,
        };
        zone.apply(ZoneChange::Added(gone.clone()));
        zone.apply(ZoneChange::Removed(gone));
    }

    let ask = |scope: &Scope, name| {
        let query = question(name, Rtype::A, None);
        match Responder::new(1, [0; 32]).answer_in(scope, &zone, &query, Transport::Datagram) {
            QueryAction::Reply(reply) => show(reply),
            other @ (QueryAction::Forward { .. } | QueryAction::Wait | QueryAction::Ignore) => {
                format!("{other:?}")
            }
        }
    };
    let [shop, internal] = [true, false].map(|forwards| Scope::Networks {
        networks: vec![Network::of_project("shop")],
        forwards,
    });
    let shop_first = Scope::Networks {
        networks: vec![Network::of_project("shop"), Network::shared()],
        forwards: true,
    };

    for (scope, name, expected) in [
        (&shop, "db", "10.32.0.1"),
        (&shop, "one.db", "10.32.0.1"),
        (&shop, "db.internal", "10.32.0.2"),
        (&shop, "cache", "Forward"),
        (&shop, "one.cache", "Forward"),
        (&shop, "cache.weave.local", "10.32.0.4"),
        (&shop, "one.app", "NXDOMAIN"),
        (&shop, "near.old.internal", "NXDOMAIN"),
        (&shop, "old.internal", "Forward"),
        (&shop_first, "db", "10.32.0.1"),
        (&shop_first, "one.db", "10.32.0.1"),
        (&shop_first, "cache", "10.32.0.4"),
        (&internal, "example.com", "NXDOMAIN"),
        (&Scope::Unknown, "db", "Wait"),
        (&Scope::Domain, "db", "10.32.0.3"),
    ] {
        assert!(
            ask(scope, name).contains(expected),
            "{name}: {}",
            ask(scope, name)
        );
    }
}

#[test]
fn a_client_gets_the_addresses_in_all_parts_of_its_network() {
    let mut story = Story::new();
    for address in ["10.40.0.1", "10.43.0.1", "10.44.0.1"] {
        story
            .change(&format!("+ db.back.weave.local {address}"))
            .unwrap();
    }
    let [own, part] = ["10.40.0.0/22", "10.43.0.0/22"].map(|subnet| subnet.parse().unwrap());
    let scope = Scope::Networks {
        networks: vec![Network::new("back", own)],
        forwards: true,
    };

    assert_eq!(story.summary(&scope, Rtype::A, "db"), "10.40.0.1");
    story.zone.set_parts([(own, [part].into())].into());
    assert_eq!(story.summary(&scope, Rtype::A, "db"), "10.40.0.1 10.43.0.1");
}

#[test]
fn a_client_gets_no_reverse_names_of_another_named_network() {
    let mut story = Story::new();
    story.change("+ db.back.weave.local 10.40.0.1").unwrap();
    story.change("+ job.other.weave.local 10.42.0.1").unwrap();
    let [own, other] = ["10.40.0.0/22", "10.42.0.0/22"].map(|subnet| subnet.parse().unwrap());
    story
        .zone
        .set_parts([(own, [].into()), (other, [].into())].into());
    let scope = Scope::Networks {
        networks: vec![Network::new("back", own)],
        forwards: true,
    };

    for (scope, name, expected) in [
        (&scope, "1.0.40.10.in-addr.arpa", "db.back."),
        (&scope, "1.0.42.10.in-addr.arpa", "NXDOMAIN"),
        (
            &Scope::Domain,
            "1.0.42.10.in-addr.arpa",
            "job.other.weave.local.",
        ),
    ] {
        assert_eq!(story.summary(scope, Rtype::PTR, name), expected, "{name}");
    }
}

#[test]
fn a_client_in_named_networks_gets_only_their_names_and_addresses() {
    let mut story = Story::new();
    for line in [
        "+ db.back.weave.local 10.40.0.1",
        "+ db.back.weave.local 10.40.0.2",
        "+ api.example.com.back.weave.local 10.40.0.3",
        "+ Web.my.net.weave.local 10.41.0.1",
        "+ db.my.net.weave.local 10.41.0.2",
        "+ job.other.weave.local 10.42.0.1",
        "+ old.back.weave.local 10.40.0.9",
        "- old.back.weave.local 10.40.0.9",
        // A Compose project and a container of the shared network that are also called `back`.
        "+ db.back.weave.local 10.32.0.1",
        "+ cache.back.weave.local 10.32.0.2",
        "+ back.weave.local 10.32.0.3",
    ] {
        story.change(line).unwrap();
    }
    let networks = [("back", "10.40.0.0/22"), ("My.Net", "10.41.0.0/22")];
    let networks = networks.map(|(name, subnet)| Network::new(name, subnet.parse().unwrap()));
    let [open, internal] = [true, false].map(|forwards| Scope::Networks {
        networks: networks.to_vec(),
        forwards,
    });

    for (scope, kind, name, expected) in [
        (&open, Rtype::A, "db", "10.40.0.1 10.40.0.2"),
        (&open, Rtype::A, "db.back", "10.40.0.1 10.40.0.2"),
        (
            &open,
            Rtype::A,
            "db.back.weave.local",
            "10.40.0.1 10.40.0.2",
        ),
        (&open, Rtype::A, "DB.my.NET", "10.41.0.2"),
        (&open, Rtype::A, "one.web", "10.41.0.1"),
        (&open, Rtype::A, "near.web.my.net", "10.41.0.1"),
        (&open, Rtype::A, "api.example.com", "10.40.0.3"),
        (&open, Rtype::AAAA, "db", "NOERROR"),
        (&open, Rtype::A, "job.other.weave.local", "10.42.0.1"),
        (&open, Rtype::A, "job", "Forward"),
        (&open, Rtype::A, "job.other", "Forward"),
        (&open, Rtype::A, "cache", "Forward"),
        (&open, Rtype::A, "back", "Forward"),
        (&open, Rtype::A, "old", "Forward"),
        (&open, Rtype::A, "one.old", "NXDOMAIN"),
        (&open, Rtype::A, "one.com", "Forward"),
        (&open, Rtype::PTR, "1.0.41.10.in-addr.arpa", "Web.my.net."),
        (
            &open,
            Rtype::PTR,
            "3.0.32.10.in-addr.arpa",
            "back.weave.local.",
        ),
        (&open, Rtype::PTR, "7.0.40.10.in-addr.arpa", "Forward"),
        (&internal, Rtype::A, "web", "10.41.0.1"),
        (&internal, Rtype::A, "example.com", "NXDOMAIN"),
    ] {
        assert_eq!(story.summary(scope, kind, name), expected, "{name}");
    }

    story.zone.set_starting(true);
    for (name, expected) in [
        ("new", "Wait"),
        ("new.back", "Wait"),
        ("example.com", "Forward"),
    ] {
        assert_eq!(story.summary(&open, Rtype::A, name), expected, "{name}");
    }
}

impl Story {
    /// Returns the values of the answer records, or else the response code or the action.
    fn summary(&mut self, scope: &Scope, kind: Rtype, name: &str) -> String {
        let query = question(name, kind, None);
        let action = self
            .responder
            .answer_in(scope, &self.zone, &query, Transport::Datagram);
        let QueryAction::Reply(reply) = action else {
            return format!("{action:?}").split(' ').next().unwrap().to_owned();
        };

        let shown = show(reply);
        let answers = shown.lines().filter(|line| line.contains("answer:"));
        let values = Vec::from_iter(answers.filter_map(|line| line.rsplit(' ').next()));
        if values.is_empty() {
            return Message::from_octets(reply)
                .unwrap()
                .header()
                .rcode()
                .to_string();
        }
        values.join(" ")
    }
}
