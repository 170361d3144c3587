//! Hosts with a full bridge, unusual links, a local resolver, or limited privileges.

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::built_weft;
use lab::polling::wait_until;
use lab::traffic::wait_ping;

#[test]
#[ignore = "needs root"]
fn a_full_bridge_is_explained_and_its_ports_are_still_repaired() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let first = lab.attached(&host, "first", &["10.32.1.1/24"]);
    host.shell(
        "for n in $(seq $(ip -o link show master weave | wc -l) 1022); do echo link add f$n master weave type veth peer name g$n; done | ip -batch -",
    )
    .ok();
    wait_trouble(&host, "bridge-full");
    let last = lab.container(&host, "last");
    assert!(
        last.weft("attach", &["10.32.1.2/24"])
            .err
            .contains("at most 1,023 ports")
    );
    host.namespace.ip(&["link", "delete", "f100"]);
    wait_over(&host, "bridge-full");
    last.attach(&["10.32.1.2/24"]);
    host.namespace.ip(&[
        "link",
        "set",
        &host.namespace.interfaces("vethwepl")[0],
        "nomaster",
    ]);
    wait_ping(&first.namespace, "10.32.1.2");
}

#[test]
#[ignore = "needs root"]
fn a_bridge_with_an_alias_that_is_not_utf8_is_found_and_a_local_resolver_is_the_default() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let file = host.path("resolv.conf");
    std::fs::write(&file, "search example.test\n").expect("the directory is writable");
    host.shell(
        r#"ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0; ip link set docker0 alias "$(printf 'B\374ro')""#,
    )
    .ok();
    host.launch(&[&format!("--resolv-conf={}", file.display())]);
    wait_trouble(&host, "no-upstream-resolver");
    host.shell("dnsmasq -C /dev/null --no-resolv --address=/example.test/192.0.2.9 --pid-file= --bind-interfaces -a 127.0.0.1").ok();
    wait_until("a forwarded query", || {
        host.shell("dig +short @172.17.0.1 a.example.test").out == "192.0.2.9\n"
    });
    wait_over(&host, "no-upstream-resolver");
}

#[test]
#[ignore = "needs root"]
fn launch_works_in_an_unprivileged_container_and_keeps_systemd_run_from_expanding_arguments() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    if !lab::require::kernel("user namespaces", host.shell("unshare -Urn true").code == 0) {
        return;
    }
    // Debian's systemd is older than the version that expands arguments, so a script records them.
    let (directory, weft) = (host.directory().display(), built_weft());
    let words = host.shell(&format!(
        r#"cd {directory}; install -D -m 400 -o 1 /dev/null class/dmi/id/product_uuid
        printf '#!/bin/sh\necho "$@" >words; while [ "${{1#--}}" != "$1" ]; do shift; done; exec "$@"' | install /dev/stdin systemd-run
        unshare -Urnmpf --mount-proc sh -ec 'mount -t tmpfs none /run; mkdir -p /run/systemd/system; echo 1234 >id
            [ ! -e /etc/machine-id ] || mount --bind id /etc/machine-id; mount --bind class /sys/class; ip link set lo up
            INVOCATION_ID= PATH=$PWD:$PATH {} launch --no-encryption --docker-api='
        cat words"#,
        weft.display()
    ));
    assert!(words.ok().contains("--expand-environment=no"));
}

#[test]
#[ignore = "needs root"]
fn an_nft_that_hangs_delays_a_pass_once_and_not_for_each_table() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let directory = host.directory().display();
    let nft = format!(
        "#!/bin/sh\n[ -e {directory}/hung ] && echo >>{directory}/hung && exec sleep 60\nexec {} \"$@\"\n",
        lab::require::program("nft").display()
    );
    std::fs::write(host.path("nft"), nft).expect("the directory is writable");
    host.shell(&format!("chmod +x {directory}/nft")).ok();
    let path = format!("{directory}:{}", lab::program::search_path());
    host.set_environment("PATH", &path);
    host.launch(&["--flows"]);

    std::fs::write(host.path("hung"), "").expect("the directory is writable");
    host.namespace.run("nft", &["flush", "ruleset"]);
    wait_trouble(&host, "flows-unavailable");

    // Three tables are missing. The second pass may have begun.
    let calls = std::fs::read_to_string(host.path("hung")).expect("it exists");
    std::fs::remove_file(host.path("hung")).expect("the directory is writable");
    assert!(calls.lines().count() <= 2, "{calls:?}");
}

#[test]
#[ignore = "needs root"]
fn features_that_nft_refuses_are_named_at_launch_and_other_containers_start() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    // References to a missing chain get the answer of a kernel that lacks a module.
    let without_echo = "s/^delete table bridge weft_echo$/flush chain bridge weft_echo missing/";
    let nft = format!(
        "#!/bin/sh\nsed -E '/^add rule .* weft_(policy|flows) /s/(jump|goto) /&missing_/; {without_echo}' | {} \"$@\"\n",
        lab::require::program("nft").display()
    );
    std::fs::write(host.path("nft"), nft).expect("the directory is writable");
    let directory = host.directory().display();
    host.shell(&format!("chmod +x {directory}/nft")).ok();
    let path = format!("{directory}:{}", lab::program::search_path());
    host.set_environment("PATH", &path);

    let launched = host.try_launch(&["--policy", "--flows"]);
    assert_eq!(launched.code, 0, "{launched:?}");
    for feature in ["network policy", "flows"] {
        let is_warning = |line: &str| line.contains(feature) && line.contains("module of nftables");
        assert!(launched.err.lines().any(is_warning), "{}", launched.err);
    }

    // The filter for multicast echoes is optional, so it is tried once and its absence is no trouble.
    let log = host.log();
    assert_eq!(log.matches("weft_echo").count(), 1, "{log}");

    let open = lab.attached(&host, "open", &["10.32.1.1/24"]);
    let _other = lab.attached(&host, "other", &["10.32.1.2/24"]);
    wait_ping(&open.namespace, "10.32.1.2");
    let closed = lab.container(&host, "closed");
    let refused = closed.weft("attach", &["--ingress", "none"]);
    assert_ne!(refused.code, 0);
    assert!(refused.err.contains("network policy"), "{refused:?}");

    // Once the rules have been loaded, no container starts without them, even after a reload.
    let rename_and_reload = |from, to| {
        std::fs::rename(host.path(from), host.path(to)).expect("the directory is writable");
        host.weft(&["reload"]).ok();
    };
    rename_and_reload("nft", "broken");
    host.status("policy");
    rename_and_reload("broken", "nft");
    let late = lab.container(&host, "late").weft("attach", &[]);
    assert!(late.err.contains("network policy"), "{late:?}");
}
