//! Kernel tests of names: the promises about service discovery (F15 to F18) and Weave Net's own
//! integration tests, each by its number.
//!
//! ```text
//!   container ── dig, getent, busybox ──► weft daemon of its host ──► dnsmasq, for all the rest
//! ```

use std::rc::Rc;

use lab::Lab;
use lab::host::{Container, Host};
use lab::names::{
    Resolver, dig, expose, getent, name, resolving, short, status, wait_answer, write_list,
};
use lab::namespace::{run, text};
use lab::polling::{Stopwatch, wait_for};

/// A lab for names, if there can be one.
fn lab() -> Option<Lab> {
    Lab::plain()
}

/// A host with a container that asks.
fn launched(lab: &Lab, flags: &[&str]) -> (Rc<Host>, Container, String) {
    let host = lab.host("a");
    host.launch(flags);
    let container = lab.attached(&host, "c", &["10.32.0.77/12"]);
    let server = expose(&host);
    (host, container, server)
}

/// Three hosts that know each other, the address their containers ask at, and a container each.
fn three_hosts(lab: &Lab) -> ([Rc<Host>; 3], Vec<(Container, String)>) {
    let hosts = lab.hosts(["a", "b", "c"]);
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts[2].join(&[&hosts[0]]);
    hosts.iter().for_each(|host| host.wait_established(2));
    let containers = hosts.iter().map(|host| {
        let container = lab.container(host, "web");
        container.attach(&[]);
        (container, expose(host))
    });
    let containers = containers.collect();
    (hosts, containers)
}

fn address_of(container: &Container) -> String {
    let shown = container.weft("ps", &[]).ok();
    let cidr = shown.split_whitespace().last().expect("it has an address");
    cidr.split('/').next().expect("split gives one").to_owned()
}

#[test]
#[ignore = "needs root"]
fn f15_f16_each_of_three_addresses_comes_first_a_third_of_the_time() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    let addresses = ["10.32.1.1", "10.32.1.2", "10.32.1.3"];
    for address in addresses {
        let name = ["dns-add", address, "-h", "web.weave.local"];
        host.weft(&name).ok();
    }
    assert_eq!(
        short(&container.namespace, &server, &["web.weave.local"]),
        addresses
    );
    let questions = lab.directory().join("questions");
    std::fs::write(&questions, "web.weave.local\n".repeat(300)).expect("writable");
    let output = run(container
        .namespace
        .command("dig")
        .args([&format!("@{server}"), "+noall", "+answer", "-f"])
        .arg(questions));
    let printed = text(&output.stdout);
    let answers: Vec<&str> = printed.lines().collect();
    assert_eq!(answers.len(), 900);
    for address in addresses {
        let firsts = answers.iter().step_by(3);
        let count = firsts.filter(|line| line.ends_with(address)).count();
        assert!(
            (70..=130).contains(&count),
            "{address} came first {count} times"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn f17_f18_a_container_that_dies_is_gone_from_all_answers_while_its_siblings_stay() {
    let Some(lab) = lab() else { return };
    let (_hosts, containers) = three_hosts(&lab);
    for (container, _) in &containers {
        name(container, "web.weave.local");
    }
    let mut all: Vec<String> = containers.iter().map(|(c, _)| address_of(c)).collect();
    let dead = all.remove(2);
    let (asker, at) = &containers[0];
    let all_three = [&all[..], std::slice::from_ref(&dead)].concat();
    let mut all_three: Vec<&str> = all_three.iter().map(String::as_str).collect();
    all_three.sort_unstable();
    wait_answer(&asker.namespace, at, &["web.weave.local"], &all_three);
    let ttl = dig(
        &asker.namespace,
        at,
        &["web.weave.local", "+noall", "+answer"],
    );
    let ttls = ttl.lines().map(|line| line.split_whitespace().nth(1));
    assert!(
        ttls.clone().count() == 3 && ttls.clone().all(|ttl| ttl == Some("1")),
        "{ttl}"
    );
    let mut containers = containers.into_iter();
    let asking = containers.next().expect("three");
    let _sibling = containers.next().expect("three");
    let watch = Stopwatch::start();
    drop(containers.next().expect("three"));
    let mut left: Vec<&str> = all.iter().map(String::as_str).collect();
    left.sort_unstable();
    wait_answer(&asking.0.namespace, &asking.1, &["web.weave.local"], &left);
    assert!(
        watch.elapsed().as_secs() < 29,
        "{:?} for {dead}",
        watch.elapsed()
    );
}

#[test]
#[ignore = "needs root"]
fn t200_forward_and_reverse_lookups_work_for_containers_and_the_host() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    name(&container, "c1.weave.local");
    let from = &container.namespace;
    assert_eq!(short(from, &server, &["c1.weave.local"]), ["10.32.0.77"]);
    assert_eq!(
        short(from, &server, &["-x", "10.32.0.77"]),
        ["c1.weave.local."]
    );
    let list = format!("search weave.local\nnameserver {server}\n");
    assert_eq!(getent(&lab, from, &list, "c1"), ["10.32.0.77"]);
    let output = run(resolving(&lab, from, &list, "getent").args(["hosts", "10.32.0.77"]));
    assert!(
        text(&output.stdout).contains("c1.weave.local"),
        "{output:?}"
    );
    // As Weave Net's command line does it for `expose -h`.
    let url = format!("http://127.0.0.1:6784/name/weave:expose/{server}");
    let put = ["-s", "-X", "PUT", "-d", "fqdn=host.weave.local", &url];
    host.namespace.run("curl", &put);
    assert_eq!(
        short(from, &server, &["host.weave.local"]),
        [server.as_str()]
    );
}

#[test]
#[ignore = "needs root"]
fn t205_without_names_there_are_no_arguments_and_other_names_resolve() {
    let Some(lab) = lab() else { return };
    let host = lab.host("a");
    host.launch(&["--no-dns"]);
    let answer = host.weft(&["dns-args"]);
    assert_eq!(
        (answer.code, answer.out.as_str(), answer.err.as_str()),
        (0, "", "")
    );
    let container = lab.attached(&host, "c", &["10.32.0.77/12"]);
    let own = host.weft(&["expose"]).ok().trim().to_owned();
    let records = ["--host-record=www.example.com,203.0.113.1"];
    let _other = Resolver::start(&lab, &host.namespace, &own, &records);
    let list = format!("nameserver {own}\n");
    let found = getent(&lab, &container.namespace, &list, "www.example.com");
    assert_eq!(found, ["203.0.113.1"]);
    assert_eq!(host.weft(&["status", "dns"]).code, 4);
    assert_eq!(
        host.weft(&["dns-add", "10.1.1.1", "-h", "a.weave.local"])
            .code,
        4
    );
}

#[test]
#[ignore = "needs root"]
fn t210_a_shared_name_resolves_to_the_live_containers_on_all_hosts() {
    let Some(lab) = lab() else { return };
    let (hosts, containers) = three_hosts(&lab);
    for (container, _) in &containers {
        name(container, "web.weave.local");
    }
    let mut wanted: Vec<String> = containers.iter().map(|(c, _)| address_of(c)).collect();
    // One more that no container has.
    hosts[1]
        .weft(&["dns-add", "10.9.9.9", "-h", "web.weave.local"])
        .ok();
    wanted.push("10.9.9.9".to_owned());
    for round in 0..5 {
        let brief = lab.container(&hosts[round % 3], &format!("brief{round}"));
        brief.attach(&[]);
        name(&brief, "web.weave.local");
        let address = address_of(&brief);
        let mut more = wanted.clone();
        more.push(address);
        more.sort();
        let more: Vec<&str> = more.iter().map(String::as_str).collect();
        let (asker, at) = &containers[(round + 1) % 3];
        wait_answer(&asker.namespace, at, &["web.weave.local"], &more);
    }
    wanted.sort();
    let wanted: Vec<&str> = wanted.iter().map(String::as_str).collect();
    for (asker, at) in &containers {
        wait_answer(&asker.namespace, at, &["web.weave.local"], &wanted);
    }

    keep_the_first_name_as_the_reverse_name(&hosts, &containers);
}

/// The first container is called `web`, and gets further names that sort before that.
fn keep_the_first_name_as_the_reverse_name(hosts: &[Rc<Host>], containers: &[(Container, String)]) {
    let (owner, _) = &containers[0];
    let address = address_of(owner);
    let assert_everywhere = |expected: &str| {
        for (asker, server) in containers {
            for added in ["api", "alias"] {
                wait_answer(&asker.namespace, server, &[added], &[&address]);
            }
            wait_answer(&asker.namespace, server, &["-x", &address], &[expected]);
        }
    };

    name(owner, "db.weave.local");
    name(owner, "api.weave.local");
    hosts[1].weft(&["dns-add", &address, "-h", "alias"]).ok();
    assert_everywhere("web.weave.local.");

    hosts[0].weft(&["reload"]).ok();
    assert_everywhere("web.weave.local.");

    // The owner reads the order from its store, and the other host learns the names by comparing tables.
    for host in [&hosts[0], &hosts[2]] {
        host.weft(&["stop"]).ok();
        host.join(&[&hosts[1]]);
    }
    assert_everywhere("web.weave.local.");

    owner.weft("dns-remove", &["-h", "web.weave.local"]).ok();
    assert_everywhere("db.weave.local.");
}

#[test]
#[ignore = "needs root"]
fn t215_stale_gossip_does_not_revive_the_names_of_a_restarted_peer() {
    let Some(lab) = lab() else { return };
    let hosts = lab.line(["a", "b", "c"]);
    hosts[1].launch(&["--no-discovery"]);
    let address = hosts[1].address(0);
    hosts[0].launch(&["--no-discovery", &address]);
    let address = hosts[1].address(1);
    hosts[2].launch(&["--no-discovery", &address]);
    hosts[1].wait_established(2);
    hosts[0]
        .weft(&["dns-add", "10.9.9.9", "-h", "old.weave.local"])
        .ok();
    let knows = |host: &Host| host.status("dns").contains("10.9.9.9");
    wait_for("the name to arrive", || {
        knows(&hosts[2]).ok_or(String::new())
    });
    // The far end hears nothing while the peer dies and comes back without the name.
    let far = hosts[2].daemon_pid().expect("it runs");
    lab::namespace::signal(far, rustix::process::Signal::STOP);
    let weave = hosts[0].path("weave");
    std::os::unix::fs::symlink(hosts[0].program(), &weave).expect("a link");
    hosts[0].shell(&format!("{} stop", weave.display())).ok();
    hosts[0].launch(&["--no-discovery", &hosts[1].address(0)]);
    hosts[0].wait_established(1);
    lab::namespace::signal(far, rustix::process::Signal::CONT);
    hosts[1].wait_established(2);
    let gone = || {
        let who: Vec<&str> = hosts
            .iter()
            .filter(|host| knows(host))
            .map(|h| h.name())
            .collect();
        who.is_empty().ok_or_else(|| format!("{who:?}"))
    };
    wait_for("the name to be gone everywhere", gone);
    let watched = std::time::Duration::from_secs(3);
    lab::polling::holds_for(watched, "its absence", || gone().is_ok());
}

#[test]
#[ignore = "needs root"]
fn t220_a_custom_domain_works_with_and_without_a_trailing_dot() {
    for domain in ["foo.bar", "foo.bar."] {
        let Some(lab) = lab() else { return };
        let (host, container, server) = launched(&lab, &["--dns-domain", domain]);
        name(&container, "c1.foo.bar");
        let from = &container.namespace;
        assert_eq!(short(from, &server, &["c1.foo.bar"]), ["10.32.0.77"]);
        assert_eq!(short(from, &server, &["c1"]), ["10.32.0.77"]);
        assert!(
            host.weft(&["dns-args"])
                .ok()
                .ends_with("--dns-search=foo.bar.")
        );
        let outside = container.weft("dns-add", &["-h", "c1.weave.local"]);
        assert!(
            outside.code == 0 && outside.err.contains("not in the domain"),
            "{outside:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn t225_sub_domains_are_searched_in_their_order() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    for (address, name) in [
        ("10.32.1.1", "foo.sub1.weave.local"),
        ("10.32.1.2", "foo.sub2.weave.local"),
        ("10.32.1.3", "foo.weave.local"),
    ] {
        host.weft(&["dns-add", address, "-h", name]).ok();
    }
    for (search, found) in [
        ("sub1.weave.local sub2.weave.local weave.local", "10.32.1.1"),
        ("sub2.weave.local weave.local", "10.32.1.2"),
        ("sub3.weave.local weave.local", "10.32.1.3"),
    ] {
        let list = format!("search {search}\nnameserver {server}\n");
        assert_eq!(getent(&lab, &container.namespace, &list, "foo"), [found]);
    }
    let from = &container.namespace;
    // A name above others exists, and so musl's resolver, which stops at the first that does not, goes on.
    assert_eq!(status(from, &server, &["sub1.weave.local"]), "NXDOMAIN 0 1");
}

#[test]
#[ignore = "needs root"]
fn t230_bare_names_resolve_also_for_resolvers_that_do_not_search() {
    let Some(lab) = lab() else { return };
    let (_host, container, server) = launched(&lab, &[]);
    name(&container, "c1.weave.local");
    let from = &container.namespace;
    for search in ["search weave.local\n", "search .\n", ""] {
        let list = format!("{search}nameserver {server}\n");
        assert_eq!(
            getent(&lab, from, &list, "c1"),
            ["10.32.0.77"],
            "{search:?}"
        );
        let output = run(resolving(&lab, from, &list, "busybox").args(["nslookup", "c1"]));
        let printed = text(&output.stdout);
        assert!(printed.contains("10.32.0.77"), "{search:?}: {output:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn t240_names_are_added_and_removed_by_container_and_by_address() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    container.attach(&["10.32.0.78/12"]);
    let from = &container.namespace;
    let found = |name: &str| short(from, &server, &[name]);
    name(&container, "both.weave.local");
    container
        .weft("dns-add", &["10.32.0.78", "-h", "one.weave.local"])
        .ok();
    host.weft(&["dns-add", "10.1.1.1", "10.1.1.2", "-h", "ext.weave.local"])
        .ok();
    assert_eq!(found("both.weave.local"), ["10.32.0.77", "10.32.0.78"]);
    assert_eq!(found("one.weave.local"), ["10.32.0.78"]);
    assert_eq!(found("ext.weave.local"), ["10.1.1.1", "10.1.1.2"]);
    host.weft(&["dns-remove", "10.1.1.1", "-h", "ext.weave.local"])
        .ok();
    assert_eq!(found("ext.weave.local"), ["10.1.1.2"]);
    container.weft("dns-remove", &["10.32.0.77"]).ok();
    assert_eq!(found("both.weave.local"), ["10.32.0.78"]);
    container
        .weft("dns-remove", &["-h", "both.weave.local"])
        .ok();
    assert_eq!(found("both.weave.local"), Vec::<String>::new());
    container.weft("dns-remove", &[]).ok();
    assert_eq!(found("one.weave.local"), Vec::<String>::new());
    assert_eq!(host.weft(&["dns-lookup", "ext"]).ok(), "10.1.1.2\n");
    assert_eq!(host.weft(&["dns-lookup", "one"]).ok(), "");
}

/// T255.
#[test]
#[ignore = "needs root"]
fn added_names_survive_a_restart_but_not_their_containers() {
    let Some(lab) = lab() else { return };
    let (host, container, _) = launched(&lab, &[]);
    host.weft(&["expose", "10.32.0.5/12", "-h", "host.weave.local"])
        .ok();
    host.weft(&["dns-add", "10.1.1.1", "-h", "ext.weave.local"])
        .ok();
    let mut leaving = Some(lab.attached(&host, "leaving", &["10.32.0.79/12"]));
    name(&container, "kept.weave.local");
    name(&container, "removed.weave.local");
    name(leaving.as_ref().expect("it is there"), "left.weave.local");
    container
        .weft("dns-remove", &["-h", "removed.weave.local"])
        .ok();
    for is_killed in [true, false] {
        if is_killed {
            let killed = host.kill_daemon();
            wait_for("the daemon to be started again", || {
                let pid = host.daemon_pid().filter(|pid| *pid != killed);
                pid.ok_or_else(|| "not yet".to_owned())
            });
        } else {
            host.weft(&["stop"]).ok();
            drop(leaving.take());
            host.launch(&[]);
        }
        let found = |name: &str| {
            wait_for("names to be answered", || {
                let answer = host.weft(&["dns-lookup", name]);
                (answer.code == 0).then_some(answer.out).ok_or(answer.err)
            })
        };
        assert_eq!(found("kept"), "10.32.0.77\n");
        assert_eq!(found("host"), "10.32.0.5\n");
        assert_eq!(found("ext"), "10.1.1.1\n");
        assert_eq!(found("removed"), "");
        assert_eq!(found("left"), if is_killed { "10.32.0.79\n" } else { "" });
    }
}

#[test]
#[ignore = "needs root"]
fn t245_the_case_of_names_makes_no_difference() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    for (address, name) in [
        ("10.32.1.1", "Seeone.weave.local"),
        ("10.32.1.2", "seeOne.Weave.Local"),
    ] {
        host.weft(&["dns-add", address, "-h", name]).ok();
    }
    let from = &container.namespace;
    for asked in ["seeone.weave.local", "SEEONE.WEAVE.LOCAL", "SeeOne"] {
        assert_eq!(short(from, &server, &[asked]), ["10.32.1.1", "10.32.1.2"]);
    }
    let answer = dig(from, &server, &["SEEone.weave.LOCAL", "+noall", "+answer"]);
    assert!(
        answer
            .lines()
            .all(|line| line.starts_with("SEEone.weave.LOCAL.")),
        "{answer}"
    );
    let reverse = ["ptr", "1.1.32.10.IN-ADDR.ARPA"];
    assert_eq!(short(from, &server, &reverse), ["Seeone.weave.local."]);
    host.weft(&["dns-remove", "10.32.1.1", "-h", "SEEONE.weave.local"])
        .ok();
    assert_eq!(short(from, &server, &["seeone"]), ["10.32.1.2"]);
}

#[test]
#[ignore = "needs root"]
fn t250_missing_names_and_types_get_a_negative_response() {
    let Some(lab) = lab() else { return };
    let host = lab.host("a");
    let list = lab.directory().join("list");
    let _other = Resolver::start(&lab, &host.namespace, "127.0.0.9", &["--address=/#/"]);
    write_list(&list, &["127.0.0.9"]);
    host.launch(&["--resolv-conf", list.to_str().expect("text")]);
    let container = lab.attached(&host, "c", &["10.32.0.77/12"]);
    let server = expose(&host);
    name(&container, "c1.weave.local");
    let from = &container.namespace;
    for (question, wanted) in [
        (&["MX", "c1.weave.local"][..], "NOERROR 0 1"),
        (&["AAAA", "c1.weave.local"], "NOERROR 0 1"),
        (&["c2.weave.local"], "NXDOMAIN 0 1"),
        (&["c2"], "NXDOMAIN 0 1"),
        (&["no.such.example.com"], "NXDOMAIN 0 0"),
    ] {
        assert_eq!(status(from, &server, question), wanted, "{question:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn t265_an_address_that_is_used_again_has_the_name_of_its_new_container() {
    let Some(lab) = lab() else { return };
    let (host, asker, server) = launched(&lab, &[]);
    let first = lab.attached(&host, "first", &["10.32.0.99/12"]);
    name(&first, "first.weave.local");
    let reverse = ["-x", "10.32.0.99"];
    assert_eq!(
        short(&asker.namespace, &server, &reverse),
        ["first.weave.local."]
    );
    first.weft("dns-remove", &[]).ok();
    first.detach(&["10.32.0.99/12"]);
    let second = lab.attached(&host, "second", &["10.32.0.99/12"]);
    name(&second, "second.weave.local");
    assert_eq!(
        short(&asker.namespace, &server, &reverse),
        ["second.weave.local."]
    );
}

#[test]
#[ignore = "needs root"]
fn t290_external_names_are_forwarded_to_the_hosts_resolvers() {
    let Some(lab) = lab() else { return };
    let host = lab.host("a");
    let list = lab.directory().join("list");
    let records = [
        "--mx-host=example.com,mail.example.com,10",
        "--ptr-record=8.8.8.8.in-addr.arpa,dns.example.com",
        "--host-record=www.example.com,203.0.113.1",
        "--txt-record=long.example.com,0123456789012345678901234567890123456789",
    ];
    let _other = Resolver::start(&lab, &host.namespace, "127.0.0.9", &records);
    write_list(&list, &["127.0.0.9"]);
    host.launch(&["--resolv-conf", list.to_str().expect("text")]);
    let container = lab.attached(&host, "c", &["10.32.0.77/12"]);
    let server = expose(&host);
    let from = &container.namespace;
    for transport in ["+notcp", "+tcp"] {
        let ask = |words: &[&str]| short(from, &server, &[words, &[transport]].concat());
        assert_eq!(ask(&["MX", "example.com"]), ["10 mail.example.com."]);
        assert_eq!(ask(&["-x", "8.8.8.8"]), ["dns.example.com."]);
        assert_eq!(ask(&["www.example.com"]), ["203.0.113.1"]);
    }
    assert!(
        host.weft(&["status"])
            .ok()
            .contains("Upstream: 127.0.0.9\n")
    );
}

#[test]
#[ignore = "needs root"]
fn t295_a_large_response_is_truncated_to_the_clients_buffer_size() {
    let Some(lab) = lab() else { return };
    let (host, container, server) = launched(&lab, &[]);
    let addresses: Vec<String> = (1..=50).map(|last| format!("10.32.1.{last}")).collect();
    let mut words = vec!["dns-add"];
    words.extend(addresses.iter().map(String::as_str));
    host.weft(&[&words[..], &["-h", "big.weave.local"]].concat())
        .ok();
    let from = &container.namespace;
    let ask = |options: &[&str]| {
        let answer = dig(from, &server, &[&["big.weave.local"], options].concat());
        let size = answer
            .split("rcvd: ")
            .nth(1)
            .and_then(|rest| rest.trim().parse().ok());
        let count = answer.matches("\tA\t").count();
        let size: usize = size.unwrap_or_else(|| panic!("{answer}"));
        (size, count, answer.contains(" tc "))
    };
    for (options, limit) in [
        (&["+noedns", "+ignore"][..], 512),
        (&["+bufsize=700", "+ignore"], 700),
    ] {
        let (size, count, is_cut) = ask(options);
        assert!(
            size <= limit && is_cut && count >= 17,
            "{options:?}: {size}, {count}"
        );
    }
    // `dig` asks again by TCP when an answer is cut.
    for options in [
        &["+noedns"][..],
        &["+bufsize=700"],
        &["+tcp"],
        &["+bufsize=4096"],
    ] {
        let (_, count, is_cut) = ask(options);
        assert!(count == 50 && !is_cut, "{options:?}: {count}");
    }
    let list = format!("nameserver {server}\n");
    let found = getent(&lab, from, &list, "big.weave.local");
    assert_eq!(found.len(), 50);
    assert_eq!(lab::names::server(&host), server);
}
