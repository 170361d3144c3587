//! Observes random jobs, and then audits and enforces the rules that were suggested for them.

use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use api::v1::flows::Verdict;
use lab::names::{server, short};
use lab::seeded_random::Chance;

use super::{apply, serve, site, with_verdict};
use crate::policy::containers::site::{Guest, LAN, is_allowed, size};

const PORTS: [u16; 3] = [80, 443, 5432];
/// A public address that no lookup returns. A connection to any other is taken for one to the name.
const UNNAMED: &str = "198.19.9.9";
/// Public and private servers by name and by address, an alias, and another container.
const SERVERS: [&str; 8] = [
    "www.example.com",
    "other.example.org",
    "cdn.example.com",
    "lan.example.com",
    "ip-198-19-3-4.example.com",
    "db.weave.local",
    UNNAMED,
    LAN,
];

/// One thing that a job does: it looks a server up, and connects to the port if there is one.
#[derive(Debug, Clone, Copy)]
struct Step {
    server: &'static str,
    port: Option<u16>,
}

impl Step {
    fn random(chance: &mut Chance) -> Self {
        let server = SERVERS[chance.index(SERVERS.len())];
        let is_lookup = chance.below(4) == 0 && server.parse::<IpAddr>().is_err();
        let port = (!is_lookup).then(|| PORTS[chance.index(PORTS.len())]);
        Self { server, port }
    }

    fn works(self, job: &Guest, dns: &str, patience: Duration) -> bool {
        let address = self.server.parse::<IpAddr>().ok().or_else(|| {
            let answers = short(job, dns, &[self.server]);
            answers.iter().find_map(|answer| answer.parse().ok())
        });
        match (address, self.port) {
            (Some(address), Some(port)) => job
                .within(|| TcpStream::connect_timeout(&(address, port).into(), patience))
                .is_ok(),
            (address, _) => address.is_some(),
        }
    }
}

#[test]
#[ignore = "needs root"]
fn every_random_job_works_under_the_rules_that_were_suggested_for_it() {
    let Some(site) = site(["a"]) else { return };
    let host = &site.hosts[0];
    let db = site.guest(0, "db", &[]);
    for port in PORTS {
        serve(&db, port);
        serve(&site.outside.host.namespace, port);
    }

    for seed in 0..size("WEFT_POLICY_JOBS", 6) {
        let mut chance = Chance::new(seed as u64);
        let steps = [(); 5].map(|()| Step::random(&mut chance));
        let name = format!("job{seed}");
        let job = site.guest(0, &name, &["--egress", "any"]);
        let dns = server(host);
        let run = |stage: &str| {
            for step in steps {
                assert!(
                    step.works(&job, &dns, Duration::from_secs(20)),
                    "{name}, {stage}: {step:?}"
                );
            }
        };
        let marked = |verdict| {
            let rows = with_verdict(host, verdict).into_iter();
            Vec::from_iter(rows.filter(|row| row.starts_with(&format!("{name} "))))
        };

        run("observed");
        let suggestion = host.weft(&["flows", "--suggest", &name]).ok();
        apply(&job, &format!("{suggestion}weft.audit=true\n"));
        run(&suggestion);
        assert_eq!(marked(Verdict::WouldBlock), [""; 0], "{suggestion}");
        apply(&job, "weft.audit=false");
        run(&suggestion);
        assert_eq!(marked(Verdict::Blocked), [""; 0], "{suggestion}");

        // For any other connection, `explain`, the flows and the enforcement agree.
        let other = Step {
            port: Some(PORTS[chance.index(PORTS.len())]),
            ..Step::random(&mut chance)
        };
        let port = other.port.unwrap_or_default().to_string();
        let allowed = is_allowed(host, &[&name, other.server, &port]);
        let patience = Duration::from_millis(if allowed { 20_000 } else { 300 });
        assert_eq!(
            other.works(&job, &dns, patience),
            allowed,
            "{other:?}: {suggestion}"
        );
        assert_eq!(
            marked(Verdict::Blocked).is_empty(),
            allowed,
            "{other:?}: {suggestion}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_lookup_is_marked_by_the_audit_and_named_when_it_is_refused() {
    let Some(site) = site(["a"]) else { return };
    let host = &site.hosts[0];
    serve(&site.outside.host.namespace, 80);
    let rules = format!("{LAN}:80 www.example.com:80");
    let job = site.guest(0, "job", &["--egress", &rules, "--audit"]);
    let dns = server(host);
    let step = Step {
        server: "lan.example.com",
        port: Some(80),
    };
    let row = ["job lan.example.com lookup".to_owned()].into();
    let explanations = || {
        let of_path = host
            .weft(&["explain", "job", step.server, "--port", "80"])
            .out;
        [
            of_path,
            host.weft(&["policy", "explain", "job", step.server, "80"])
                .ok(),
        ]
    };

    assert!(step.works(&job, &dns, Duration::from_secs(20)));
    assert_eq!(with_verdict(host, Verdict::WouldBlock), row);

    apply(&job, "weft.audit=false");
    assert!(!step.works(&job, &dns, Duration::from_secs(20)));
    assert_eq!(with_verdict(host, Verdict::Blocked), row);
    for text in explanations() {
        assert!(text.contains("may not look that name up"), "{text}");
    }

    apply(&job, "weft.egress=lan.example.com:80");
    assert!(!step.works(&job, &dns, Duration::from_millis(300)));
    for text in explanations() {
        assert!(
            text.contains(&format!("private or local address {LAN}")),
            "{text}"
        );
    }
}
