//! Weft uses the right Docker Engine, and only the processes of its containers.

use lab::Lab;

use crate::docker::shell::Shell;

#[test]
#[ignore = "needs root and Docker"]
fn the_proxy_is_never_taken_for_the_engine() {
    let Some(lab) = Lab::plain() else { return };
    let [host, other] = lab.hosts(["a", "b"]);
    let shell = Shell::new(host, &[]);
    shell.run("launch; eval $(weft env); weft stop; launch; weft reload; timeout 60 docker run --rm box ip link show ethwe");
    shell.run("weft stop");
    for verb in ["env", "config", "dns-args"] {
        shell.fails(&format!("weft {verb}"), "not running");
    }
    shell.fails(
        "launch --docker-api $WEFT_RUN_DIR/weave.sock",
        "Weft's own Docker proxy",
    );
    let other = other.address(0);
    for variable in [
        "DOCKER_HOST=tcp://",
        "DOCKER_HOST=ssh://",
        "DOCKER_CLIENT_ARGS=-H=",
    ] {
        shell.fails(
            &format!("{variable}{other}:2375 weft launch"),
            "is not on this host",
        );
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn a_process_number_from_another_pid_namespace_is_not_used() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::new(lab.host("a"), &[]);
    let pid = shell
        .run("docker run -d --name web box >/dev/null; docker inspect -f '{{.State.Pid}}' web");
    // In the daemon's PID namespace, an unrelated process has the number of the container's.
    shell.run(&format!(
        r#"unshare --pid --fork --mount-proc sh -ec "echo $(({pid} - 1)) >/proc/sys/kernel/ns_last_pid
            unshare --net sleep 600 & test \$! = {pid}
            weft daemon --no-encryption --plugin-mesh-socket /run/docker/plugins/$DRIVER.sock" >daemon.log 2>&1 &"#
    ));
    shell.wait("docker network inspect -f '{{.Name}}' weave", "weave");
    shell.fails("weft attach web", "another PID namespace");
    shell.fails("px run --rm box echo", "another PID namespace");
    assert!(shell.host.namespace.interfaces("vethwepl").is_empty());
    shell.run("docker network connect weave web");
    shell.wait("weft dns-lookup web", "10.32.0.1");
}

#[test]
#[ignore = "needs root and Docker"]
fn only_the_user_of_a_rootless_engine_can_reach_the_wait_program() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::new(lab.host("a"), &[]);
    shell.run("chmod 700 state; chown 1000 docker.sock; launch; weft stop; launch");
    let as_user = |uid: u32, command: &str| {
        format!("setpriv --reuid {uid} --regid {uid} --clear-groups sh -c '{command}'")
    };
    assert_eq!(
        shell.run(&as_user(1000, "state/w-noop/w /bin/echo ran")),
        "ran"
    );
    shell.fails(&as_user(1000, "cat state/weft.redb"), "Permission denied");
    shell.fails(
        &as_user(1001, "state/w-noop/w /bin/echo ran"),
        "Permission denied",
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn a_run_through_the_proxy_fails_with_the_reason_if_passphrases_differ() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    let shell = Shell::new(b, &[]);
    shell.run(&format!(
        "export WEAVE_PASSWORD=another-horse; launch {}",
        a.address(0)
    ));
    shell.fails(
        "timeout 60 docker $(weft config) run box echo",
        "has a different passphrase",
    );
}
