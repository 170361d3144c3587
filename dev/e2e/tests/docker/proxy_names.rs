//! Names of containers that join by themselves (T and a number: `dev/xtask/src/tidy/claims/weave-tests.tsv`).

use lab::docker::Place;

/// T270 and T680.
#[test]
#[ignore = "needs root and Docker"]
fn host_names_come_from_names_labels_and_patterns() {
    let Some(place) = Place::new(20, &[]) else {
        return;
    };
    let engine = &place.engine;
    let name = |options: &[&str]| engine.run_through(options, &["hostname"]);
    assert_eq!(name(&["--name", "web"]), "web");
    assert_eq!(name(&["--name", "web", "--hostname", "own"]), "own");
    assert_eq!(name(&["--hostname", "own"]), "own");
    assert_eq!(name(&[]).len(), 12, "the beginning of its id");
    place.host.weft(&["stop"]).ok();
    let pattern = "--hostname-match=aws-[0-9]+-(.*)";
    let flags = [
        pattern,
        "--hostname-replacement=my-$1",
        "--hostname-from-label=role",
    ];
    place.host.launch(&flags);
    assert_eq!(name(&["--name", "aws-12798186823-foo"]), "my-foo");
    assert_eq!(name(&["--name", "web"]), "web");
    assert_eq!(
        name(&["--name", "web", "--label", "role=aws-1-db"]),
        "my-db"
    );
}

/// T630, T635, T200 and T280: with names, without them, and always with those the user added.
#[test]
#[ignore = "needs root and Docker"]
fn containers_find_each_other_by_name() {
    let Some(place) = Place::new(21, &[]) else {
        return;
    };
    let engine = &place.engine;
    engine.idle_through("web", &["--add-host", "db:10.9.9.9"]);
    for name in ["web", "web.weave.local"] {
        let said = engine.run_through(&["--name", "client"], &["ping", "-c", "1", "-W", "5", name]);
        assert!(said.contains("(10.32.0.1)"), "{said}");
    }
    // Without a name of its own a container searches the domain.
    let said = engine.run_through(&[], &["ping", "-c", "1", "-W", "5", "web"]);
    assert!(said.contains("(10.32.0.1)"), "{said}");
    let hosts = engine.through(&["exec", "web", "cat", "/etc/hosts"]);
    assert!(hosts.contains("10.9.9.9        db\n"), "{hosts}");
    resolve_without_a_docker_network(&place);
    let names = || place.host.status("dns");
    assert!(names().contains("web"), "{}", names());
    engine.through(&["rm", "-f", "web"]);
    lab::polling::wait_until("its name to go", || !names().contains("web"));

    for flags in [
        &["--without-dns"][..],
        &["--no-dns"],
        &["--no-rewrite-hosts"],
    ] {
        place.host.weft(&["stop"]).ok();
        place.host.launch(flags);
        let has_names = flags == ["--no-rewrite-hosts"];
        let look = ["sh", "-c", "cat /etc/hosts /etc/resolv.conf"];
        let options = ["--name", "quiet", "--add-host", "db:10.9.9.9"];
        let said = engine.run_through(&options, &look);
        assert!(said.contains("10.9.9.9"), "{said}");
        assert_eq!(
            said.contains("created by Weave"),
            !has_names,
            "{flags:?}: {said}"
        );
        assert_eq!(said.contains("172.21.21.1"), has_names, "{flags:?}: {said}");
        assert!(!names().contains("quiet") || has_names);
    }
    warn_while_the_dns_port_is_taken(&place);
}

/// Such a container reaches only the host's address in its own subnet.
fn resolve_without_a_docker_network(place: &Place) {
    let exposed = ["10.32.8.200/24", "10.32.0.200/12"];
    place.host.weft(&[&["expose"][..], &exposed].concat()).ok();
    for subnet in ["net:10.32.8.0/24", ""] {
        let options = ["--net", "none", "-e", &format!("WEAVE_CIDR={subnet}")];
        let said = place
            .engine
            .run_through(&options, &["nslookup", "-type=a", "web.weave.local"]);
        assert!(said.ends_with("10.32.0.1"), "{said}");
    }
    place.host.weft(&[&["hide"][..], &exposed].concat()).ok();
}

fn warn_while_the_dns_port_is_taken(place: &Place) {
    let run = || {
        place
            .engine
            .try_through(&["run", "--rm", lab::docker::IMAGE, "hostname"])
    };
    place.host.weft(&["stop"]).ok();
    let taken = place
        .host
        .namespace
        .within(|| std::net::UdpSocket::bind("0.0.0.0:53").expect("the port is free"));
    place.host.launch(&[]);
    let warned = run();
    assert!(
        warned.code == 0 && warned.err.contains("cannot resolve Weft's names"),
        "{warned:?}"
    );
    drop(taken);
    lab::names::server(&place.host);
    assert!(!run().err.contains("cannot resolve"));
}
