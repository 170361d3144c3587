//! Requests and descriptions of containers, as whoever reaches the Docker proxy writes them.

use std::net::IpAddr;

use docker::compose::Listing;
use docker::compose::override_file::OverrideFile;
use docker::compose::placement::{PlacementFile, parse_assignment};
use docker::compose::plan::{Host, Project};
use docker::container::Container;
use docker::directory::{Candidate, Filters, Request};
use docker::hosts::hosts;
use docker::naming::Naming;
use docker::rewrite::{self, Address, Creation, Image, Injection, Names};
use serde_json::Value;

/// Fields of a new container that change.
const CHANGED: [&str; 7] = [
    "Labels",
    "Entrypoint",
    "Cmd",
    "Env",
    "Hostname",
    "Domainname",
    "HostConfig",
];

/// What is changed is JSON and changes once; what is not ours is as it was; a hosts file has only lines of its form.
pub fn run(bytes: &[u8]) {
    read_as_compose(bytes);
    let injection = injection();
    // What is kept as it was may be JSON that this reader has no room for, such as 1e400.
    let before = serde_json::from_slice::<Value>(bytes);
    if let Some(joined) = join(bytes, &injection)
        && let Ok(before) = &before
    {
        let after: Value = serde_json::from_slice(&joined).expect("JSON stays JSON");
        let is_ours = |name: &str| {
            CHANGED
                .iter()
                .any(|changed| name.eq_ignore_ascii_case(changed))
        };
        for (name, value) in before.as_object().into_iter().flatten() {
            assert!(is_ours(name) || after.get(name) == Some(value), "{name}");
        }
        assert_eq!(after["Entrypoint"][0], docker::PROGRAM);
        let again = join(&joined, &injection).expect("it joins again");
        let again: Value = serde_json::from_slice(&again).expect("JSON stays JSON");
        assert_eq!(again, after, "nothing is said twice");
    }
    let address = Address {
        mac: "02:00:00:00:00:01".to_owned(),
        ip: [10, 32, 0, 1].into(),
        prefix_len: 12,
    };
    let changed = [
        rewrite::commit(b"", bytes),
        Ok(rewrite::start(bytes, &injection).ok().flatten()),
        rewrite::inspect(bytes, &address, (1, 41)),
        rewrite::inspect(bytes, &address, (1, 52)),
        rewrite::inspect_exec(bytes, &address, (1, 18)),
    ];
    let changed = changed.into_iter().filter_map(Result::ok).flatten();
    for changed in changed.filter(|_| before.is_ok()) {
        serde_json::from_slice::<Value>(&changed).expect("JSON stays JSON");
    }
    if let Ok(container) = Container::parse(bytes) {
        let names = (container.host_name.as_str(), container.domain.as_str());
        let written = String::from_utf8_lossy(bytes);
        let text = hosts(names, &[address.ip], &container.extra_hosts, &written);
        for line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let first = line.split(' ').next().unwrap_or_default();
            assert!(first.parse::<IpAddr>().is_ok(), "{line:?}");
        }
    }
}

/// The parsers for Compose projects and for the directory socket accept or refuse any input.
fn read_as_compose(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).into_owned();
    let _ = Request::parse("GET", &text);
    if let Ok(filters) = Filters::parse(Request::List, &text) {
        filters.select_container(&Candidate {
            id: "abcd",
            name: "web",
            labels: &[("a".to_owned(), "1".to_owned())].into(),
            health: None,
            ports: &["80/tcp".to_owned()],
            networks: [("front", "f00d".to_owned())].into(),
        });
    }
    read_as_project(&text);
    let values = [text];
    let _ = Listing::parse(&values, &values);
}

/// What `weft compose` writes into an override file can be replaced again, and leaves the user's lines as they were.
fn read_as_project(text: &str) {
    if let Ok(file) = OverrideFile::parse(text) {
        let written = file.with_document("services: {}\n");
        let again = OverrideFile::parse(&written).expect("the document is intact");
        assert_eq!(again.with_document("services: {}\n"), written);
        assert!(written.starts_with(file.own_settings().unwrap_or_default()));
    }

    if let Ok(placement) = PlacementFile::parse(text) {
        assert_eq!(PlacementFile::parse(&placement.to_text()), Ok(placement));
    }
    let _ = parse_assignment(text);

    if let Ok(project) = Project::parse(text.as_bytes()) {
        let mut placement = PlacementFile::default();
        placement.change(|services| services.extend(project.constraints()));
        placement.change(|services| services.extend(parse_assignment("web=a")));
        let host = Host {
            name: "a",
            bridges: &docker::network::options::Bridges::default(),
            driver: "weft",
            networks: Some(&[("proxy".to_owned(), "bridge".to_owned())].into()),
        };
        let _ = project.plan(&placement, &host);
    }
}

fn join(bytes: &[u8], injection: &Injection) -> Option<Vec<u8>> {
    let image = Image::parse(br#"{"Config":{"Cmd":["sh"]}}"#).expect("an image");
    let joined = Creation::parse(bytes, (1, 41))
        .ok()??
        .join("web", &image, injection);
    joined.ok().map(|joined| joined.body)
}

fn injection() -> Injection {
    Injection {
        program: "/state/w".to_owned(),
        idle_program: "/state/w-noop".to_owned(),
        mount_options: String::new(),
        wait_secs: Some(5),
        gives_unasked: true,
        names: Some(Names {
            server: Some([172, 17, 0, 1].into()),
            domain: "weave.local.".to_owned(),
            naming: Naming::new(Some("role".to_owned()), "(.*)", "$1".to_owned())
                .expect("a pattern"),
            host_search: vec!["site.example".to_owned()],
            maps_users: false,
        }),
    }
}
