//! DNS messages (RFC 1035, 6891): what a question asks for, and the replies we write ourselves. The one
//! module, with its parts, that knows the `domain` crate.

mod lookup;
mod relay;

use std::net::Ipv4Addr;

use domain::base::iana::{ExtendedErrorCode, Opcode, OptRcode, OptionCode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, AuthorityBuilder};
use domain::base::name::{Name, ToLabelIter};
use domain::base::record::ComposeRecord;
use domain::base::{Message, MessageBuilder, ParsedName, Question, StaticCompressor, Ttl};
use domain::rdata::{A, Ptr, Soa};

use crate::Hostname;
use crate::key::NameKey;
pub(crate) use lookup::txt_query;
pub use lookup::{Lookup, LookupError};
pub(crate) use relay::{ResponseKind, classify, is_response_to, relay};

/// Header of a message, bytes.
pub(crate) const HEADER_BYTES: usize = 12;
/// What every asker can take in a datagram, bytes (RFC 1035, 4.2.1).
pub(crate) const NO_EDNS_BYTES_MAX: usize = 512;
/// Largest datagram we answer with, and say that we take, bytes: larger ones are cut to pieces on the way, and a
/// lost piece costs the whole answer.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 4096;
/// Largest question we say that we take in a datagram, bytes: room for the longest name many times over, and never
/// in pieces.
pub(crate) const QUERY_BYTES_MAX: u16 = 1232;
/// Largest message there is, bytes: on a stream its length stands in front in two bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_535;
/// An OPT record without options, bytes.
const OPT_BYTES: usize = 11;
/// Longest explanation of a failure that is added, bytes.
const REASON_BYTES_MAX: usize = 160;

type Target<'a> = StaticCompressor<&'a mut Vec<u8>>;

/// How a message came and its answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// In a datagram, which has a limited size.
    Datagram,
    /// On a stream.
    Stream,
}

/// What an extension record of a question says (RFC 6891).
#[derive(Clone, Copy, Debug)]
struct Edns {
    datagram_bytes: usize,
    version: u8,
    dnssec_ok: bool,
}

/// The type that is asked for, as far as it makes a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryType {
    /// An address.
    A,
    /// The name of an address.
    Ptr,
    /// What a zone says about itself.
    Soa,
    /// Who answers for a zone, and how it is signed: what resolvers ask, not programs.
    Delegation,
    /// A whole zone.
    Transfer,
    /// Anything else.
    Other,
}

/// A question that is understood.
pub(crate) struct Query<'a> {
    message: &'a Message<[u8]>,
    question: Question<ParsedName<&'a [u8]>>,
    edns: Option<Edns>,
}

/// Why a message is no question we answer; most get a reply that says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryError {
    /// It is a reply, or too short for anything. A reply to it could go round for ever.
    NotAQuery,
    /// It cannot be read.
    Malformed,
    /// It asks for something else than an answer.
    Unsupported,
    /// It speaks a later version of the extensions.
    BadEdnsVersion,
}

/// What is said to a question, beside addresses and names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseCode {
    /// It is answered, perhaps by nothing.
    NoError,
    /// There is no such name.
    NxDomain,
    /// The message was not understood.
    Malformed,
    /// We failed.
    ServFail,
    /// We do not do that.
    Unsupported,
    /// We do not do that for anybody.
    Refused,
}

impl ResponseCode {
    const fn code(self) -> Rcode {
        match self {
            Self::NoError => Rcode::NOERROR,
            Self::NxDomain => Rcode::NXDOMAIN,
            Self::Malformed => Rcode::FORMERR,
            Self::ServFail => Rcode::SERVFAIL,
            Self::Unsupported => Rcode::NOTIMP,
            Self::Refused => Rcode::REFUSED,
        }
    }
}

impl<'a> Query<'a> {
    /// Reads a message of whoever may send us one.
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, QueryError> {
        let message = Message::from_slice(bytes).map_err(|_| QueryError::NotAQuery)?;
        if message.header().qr() {
            return Err(QueryError::NotAQuery);
        }
        if message.header().opcode() != Opcode::QUERY {
            return Err(QueryError::Unsupported);
        }
        let question = message.sole_question().map_err(|_| QueryError::Malformed)?;
        let edns = if message.header_counts().arcount() == 0 {
            None
        } else {
            message.opt().map(|opt| Edns {
                datagram_bytes: usize::from(opt.udp_payload_size()),
                version: opt.version(),
                dnssec_ok: opt.dnssec_ok(),
            })
        };
        let query = Self {
            message,
            question,
            edns,
        };
        match edns {
            Some(Edns { version: 1.., .. }) => Err(QueryError::BadEdnsVersion),
            Some(_) | None => Ok(query),
        }
    }

    /// The name that is asked about.
    pub(crate) fn key(&self) -> NameKey {
        NameKey::from_labels(labels(self.question.qname()))
    }

    /// What is asked for.
    pub(crate) fn query_type(&self) -> QueryType {
        match self.question.qtype() {
            Rtype::A => QueryType::A,
            Rtype::PTR => QueryType::Ptr,
            Rtype::SOA => QueryType::Soa,
            Rtype::NS | Rtype::DS | Rtype::DNSKEY => QueryType::Delegation,
            Rtype::AXFR | Rtype::IXFR => QueryType::Transfer,
            _ => QueryType::Other,
        }
    }

    /// The most the asker can take, bytes.
    pub(crate) fn limit(&self, transport: Transport) -> usize {
        match (transport, self.edns) {
            (Transport::Stream, _) => MESSAGE_BYTES_MAX,
            (Transport::Datagram, None) => NO_EDNS_BYTES_MAX,
            // Less than everybody can take is not meant (RFC 6891, 6.2.3).
            (Transport::Datagram, Some(edns)) => edns.datagram_bytes.max(NO_EDNS_BYTES_MAX),
        }
    }
}

/// The labels of a name, the empty one of the root left out.
fn labels(name: &impl ToLabelIter) -> impl Iterator<Item = &[u8]> {
    let labels = name.iter_labels().map(|label| label.as_slice());
    labels.filter(|label| !label.is_empty())
}

/// A reply that is being written; nothing it holds is larger than the asker can take.
pub(crate) struct Reply<'q, 't> {
    query: &'q Query<'q>,
    answers: AnswerBuilder<Target<'t>>,
    ttl: Ttl,
    /// Room that is kept for the extension record.
    limit: usize,
}

impl<'q, 't> Reply<'q, 't> {
    /// Begins one that succeeds with what is pushed, in `bytes`, which are overwritten.
    pub(crate) fn begin(
        query: &'q Query<'q>,
        ttl_secs: u32,
        limit: usize,
        bytes: &'t mut Vec<u8>,
    ) -> Self {
        let mut message = begin(bytes);
        let limit = limit.min(MESSAGE_BYTES_MAX);
        message.set_push_limit(exclusive(limit - OPT_BYTES));
        let mut answers = message.start_error(query.message, Rcode::NOERROR);
        let header = answers.header_mut();
        header.set_ra(true);
        header.set_aa(true);
        header.set_cd(query.message.header().cd());
        Self {
            query,
            answers,
            ttl: Ttl::from_secs(ttl_secs),
            limit,
        }
    }

    /// Ends one with as many of these addresses as fit; if some do not, it says so.
    pub(crate) fn finish_with_addresses(mut self, addresses: &[Ipv4Addr]) {
        let (owner, ttl) = (self.query.question.qname(), self.ttl);
        let mut records = addresses
            .iter()
            .map(|address| (owner, ttl, A::new(*address)));
        let is_whole = records.all(|record| self.answers.push(record).is_ok());
        self.finish(is_whole);
    }

    /// Ends one with the name of the address.
    pub(crate) fn finish_with_ptr(mut self, name: &Hostname) {
        let owner = self.query.question.qname();
        let name = Ptr::new(wire_name(name));
        let is_whole = self.answers.push((owner, self.ttl, name)).is_ok();
        self.finish(is_whole);
    }

    /// Ends one with the record that tells of a zone.
    pub(crate) fn finish_with_soa(mut self, zone: &ZoneName) {
        let is_whole = self.answers.push(zone.record(self.ttl)).is_ok();
        self.finish(is_whole);
    }

    fn finish(mut self, is_whole: bool) {
        self.answers.header_mut().set_tc(!is_whole);
        let additional = self.answers.additional();
        end(self.query.edns, additional, self.limit, "");
    }

    /// Ends one without an answer: how long that may be remembered is told by the zone (RFC 2308).
    pub(crate) fn finish_empty(self, outcome: ResponseCode, zone: &ZoneName) {
        let Self {
            query,
            answers,
            ttl,
            limit,
        } = self;
        let mut authority: AuthorityBuilder<Target<'_>> = answers.authority();
        let header = authority.header_mut();
        header.set_rcode(outcome.code());
        header.set_aa(outcome == ResponseCode::NoError);
        // Without room for it the answer is as true.
        let _ = authority.push(zone.record(ttl));
        end(query.edns, authority.additional(), limit, "");
    }
}

/// A zone as its own record names it.
#[derive(Clone, Debug)]
pub(crate) struct ZoneName(Name<Vec<u8>>);

impl ZoneName {
    /// Of the root.
    pub(crate) fn root() -> Self {
        Self(Name::root_vec())
    }

    /// Of the zone at this name.
    pub(crate) fn at(name: &Hostname) -> Self {
        Self(wire_name(name))
    }

    /// Nobody transfers or refreshes it, so all but its last number, how long an absence may be
    /// remembered, are the usual ones.
    fn record(&self, ttl: Ttl) -> impl ComposeRecord + '_ {
        let [refresh, retry, expire] = [3600, 600, 86_400].map(Ttl::from_secs);
        let soa = Soa::new(&self.0, &self.0, 1.into(), refresh, retry, expire, ttl);
        (&self.0, ttl, soa)
    }
}

/// A name as messages carry it.
fn wire_name(name: &Hostname) -> Name<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.as_str().len() + 1);
    for label in name.as_str().split_terminator('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    Name::from_octets(bytes).expect("a hostname has labels and a length as names have")
}

/// Writes a reply without an answer, and with a reason if the asker understands one.
pub(crate) fn write_failure(
    message: &[u8],
    outcome: ResponseCode,
    reason: &str,
    bytes: &mut Vec<u8>,
) {
    let Ok(message) = Message::from_slice(message) else {
        bytes.clear();
        return;
    };
    let answers = begin(bytes).start_error(message, outcome.code());
    let mut additional = answers.additional();
    additional.header_mut().set_rcode(outcome.code());
    additional.header_mut().set_ra(true);
    let edns = Query::read(message.as_slice())
        .ok()
        .and_then(|query| query.edns);
    end(edns, additional, NO_EDNS_BYTES_MAX, reason);
}

/// Writes the reply to a message that is no question we answer; `false` if it must not have one.
pub(crate) fn write_query_error(message: &[u8], error: QueryError, bytes: &mut Vec<u8>) -> bool {
    bytes.clear();
    let outcome = match error {
        QueryError::NotAQuery => return false,
        QueryError::Malformed => ResponseCode::Malformed,
        QueryError::Unsupported => ResponseCode::Unsupported,
        QueryError::BadEdnsVersion => ResponseCode::NoError,
    };
    let Ok(message) = Message::from_slice(message) else {
        return false;
    };
    let mut reply = begin(bytes);
    let asked = message.header();
    let header = reply.header_mut();
    header.set_id(asked.id());
    header.set_qr(true);
    header.set_opcode(asked.opcode());
    header.set_rd(asked.rd());
    header.set_ra(true);
    header.set_rcode(outcome.code());
    if error == QueryError::BadEdnsVersion {
        // Room for it there is: the message has nothing else.
        let _ = reply.additional().opt(|opt| {
            opt.set_udp_payload_size(QUERY_BYTES_MAX);
            opt.set_rcode(OptRcode::BADVERS);
            Ok(())
        });
    }
    true
}

fn begin(bytes: &mut Vec<u8>) -> MessageBuilder<Target<'_>> {
    MessageBuilder::from_target(StaticCompressor::new(bytes)).expect("a vector grows")
}

/// The library refuses what reaches its limit.
const fn exclusive(limit: usize) -> usize {
    limit + 1
}

/// Adds our extension record if the question had one, and the reason of a failure if that fits.
fn end(
    edns: Option<Edns>,
    mut additional: AdditionalBuilder<Target<'_>>,
    limit: usize,
    reason: &str,
) {
    let Some(edns) = edns else {
        return;
    };
    additional.set_push_limit(exclusive(limit));
    let reason = reason.get(..REASON_BYTES_MAX).unwrap_or(reason);
    let _ = additional.opt(|opt| {
        opt.set_udp_payload_size(QUERY_BYTES_MAX);
        opt.set_dnssec_ok(edns.dnssec_ok);
        if reason.is_empty() {
            return Ok(());
        }
        let length = u16::try_from(reason.len() + 2).unwrap_or(2);
        opt.push_raw_option(OptionCode::EXTENDED_ERROR, length, |target| {
            use domain::dep::octseq::OctetsBuilder;
            let code = ExtendedErrorCode::NO_REACHABLE_AUTHORITY.to_int();
            target.append_slice(&code.to_be_bytes())?;
            target.append_slice(reason.as_bytes())
        })
    });
}
