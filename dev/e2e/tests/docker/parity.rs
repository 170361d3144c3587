//! Through the proxy, a container behaves as it does at Docker Engine, apart from its Weft interface and names.

use lab::Lab;

use crate::docker::shell::Shell;

#[test]
#[ignore = "needs root and Docker"]
fn commands_have_the_same_status_and_output_as_at_the_engine() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("px run -d --name db box");
    for command in [
        "run --rm box nosuch",
        "run --rm box /nosuch",
        "run --rm box /etc/hosts",
        "exec db nosuch",
        "run --rm --name a$$ --uts host box hostname",
        "run --rm --name b$$ --domainname corp.example box cat /proc/sys/kernel/domainname",
        "run --rm --link db:store box grep store /etc/hosts",
    ] {
        let [direct, proxied] =
            ["docker", "px"].map(|client| shell.try_run(&format!("{client} {command}")));
        assert_eq!(
            (proxied.code, proxied.out),
            (direct.code, direct.out),
            "{command}"
        );
    }
    let [direct, proxied] = [shell.engine.url(), shell.engine.proxy_url()].map(|url| {
        shell.run(&format!(
            r#"curl -sSf -o /dev/null --unix-socket {} -H Content-Type:application/json \
                -d '{{"Image":"box","ReadonlyRootfs":true}}' localhost/containers/create?name=top
            docker inspect -f '{{{{.HostConfig.ReadonlyRootfs}}}}' top; docker start top; docker rm -f top"#,
            url.trim_start_matches("unix://")
        ))
    });
    assert_eq!(proxied, direct);
    shell.fails("px run --rm -v $DIR:/w box echo", "wait program at /w");
}

#[test]
#[ignore = "needs root and Docker"]
fn committed_images_run_with_and_without_the_proxy() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("px run --name bare box echo ran; px run --name entry --entrypoint echo box ran");
    for name in ["bare", "entry"] {
        shell.run(&format!(
            "px commit {name} clean; docker commit {name} waiting"
        ));
        assert_eq!(shell.run("docker run --rm clean"), "ran");
        for flag in ["", "--net host", "--net weave", "-e WEAVE_CIDR=none"] {
            assert_eq!(
                shell.run(&format!("px run --rm {flag} waiting")),
                "ran",
                "{name} {flag}"
            );
        }
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn search_domains_are_kept_and_the_umask_does_not_matter() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::new(lab.host("a"), &[]);
    shell.run(
        "mkdir etc; echo search site.example >etc/resolv.conf; umask 077; launch --host-root $DIR",
    );
    let search =
        "px run --rm --name web --user 1000 --cap-drop ALL box grep ^search /etc/resolv.conf";
    assert_eq!(shell.run(search), "search weave.local. site.example");
    shell.run("px run -d --name db box; px run --rm --net weave box ping -c 1 db");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_noexec_state_directory_is_reported() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let script = "mount -t tmpfs -o noexec,mode=700 none $WEFT_STATE_DIR; weft launch --no-encryption --docker-api /nonexistent";
    let launched = host.shell(&format!("unshare --mount sh -ec '{script}'"));
    assert!(launched.err.contains("mounted noexec"), "{launched:?}");
    lab::health_conditions::wait_trouble(&host, "wait-program-unusable");
}

#[test]
#[ignore = "needs root and Docker"]
fn refusals_suit_head_requests_and_http2_clients() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--docker-api", "/nonexistent"]);
    let ask = |request: &str| {
        host.shell(&format!(
            "printf '{request}' | ncat -U $WEFT_RUN_DIR/weave.sock"
        ))
        .ok()
    };
    let head = ask(r"HEAD /_ping HTTP/1.1\r\n\r\n");
    assert!(
        head.starts_with("HTTP/1.1 500") && head.ends_with("\r\n\r\n"),
        "{head}"
    );
    let frames = ask(r"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    assert!(
        frames.starts_with("\0\0\0\x04") && frames.contains("use HTTP/1.1"),
        "{frames:?}"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn a_shared_volume_at_the_place_of_the_wait_program_is_refused() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("docker create --name data -v /w box; px create --name plain -v /data box");
    shell.fails(
        "px run --volumes-from data:ro box echo",
        "choose another path",
    );
    shell.run("px run --volumes-from plain box grep /data /proc/mounts");
}
