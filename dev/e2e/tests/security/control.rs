//! Kernel tests of who may control a daemon: by TCP root with `CAP_NET_ADMIN`, by the socket whoever may open the file.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use api::client::Endpoint;
use lab::Lab;
use lab::host::{Answer, Host};
use lab::namespace::{run, signal};
use lab::polling::{Stopwatch, wait_until};
use rustix::process::{Gid, Signal, Uid};
use rustix::thread::{set_thread_gid, set_thread_res_uid};

const CONTROL: &str = "127.0.0.1:6784";
const STATUS: &str = "127.0.0.1:6782";
const FORM: &str = "application/x-www-form-urlencoded";
/// User and group without rights, by their usual numbers.
const NOBODY: u32 = 65534;
/// What a peer is called that nobody is to connect to.
const PLANTED: &str = "192.0.2.66";

/// Descriptors of a daemon that has few, and strangers who use them up. An idle daemon has about 100.
const FEW: usize = 128;
const STRANGERS: usize = 80;
/// Within which an operator is answered all the same.
const PROMPT: Duration = Duration::from_secs(2);

/// Does something on a host as a user without rights.
fn as_nobody<T: Send>(host: &Host, work: impl FnOnce() -> T + Send) -> T {
    host.namespace.within(|| {
        let (user, group) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        set_thread_gid(group).expect("root may be anybody");
        set_thread_res_uid(user, user, user).expect("root may be anybody");
        work()
    })
}

/// Status of the answer to a request.
fn ask(address: &str, method: &str, path: &str, accept: Option<&str>) -> u16 {
    let body = format!("peer={PLANTED}");
    let body = (method != "GET").then_some((FORM, body.as_str()));
    let answer = Endpoint::Tcp(address.to_owned()).request(method, path, accept, body);
    answer.expect("the daemon answers").status
}

/// Asks for what visitors may do, and for what they may not.
fn assert_may_only_look(address: &str) {
    for path in ["/status", "/status/peers", "/metrics", "/domain", "/ip"] {
        assert_eq!(ask(address, "GET", path, None), 200, "{path}");
    }
    for path in ["/report", "/name"] {
        let status = ask(address, "GET", path, Some("application/json"));
        assert_eq!(status, 200, "{path}");
    }
    for (method, path) in [
        ("POST", "/connect"),
        ("POST", "/forget"),
        ("POST", "/ip/thief"),
        ("DELETE", "/peer"),
        ("POST", "/expose/10.32.0.1/24"),
        ("POST", "/v1/attach"),
        ("GET", "/v1/ps?netns=/etc/shadow"),
        ("GET", "/v1/names/server"),
        ("GET", "/v1/flows"),
        ("GET", "/report?format=%7B%7B.Version%7D%7D"),
    ] {
        assert_eq!(ask(address, method, path, None), 403, "{method} {path}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_user_and_root_without_net_admin_have_read_only_access() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    as_nobody(&host, || {
        assert_may_only_look(CONTROL);
        let template = "/report?format=%7B%7B.Version%7D%7D";
        assert_eq!(ask(STATUS, "GET", template, None), 403);
    });
    assert_root_needs_net_admin(&host);
    assert!(!host.status("targets").contains(PLANTED));

    host.namespace.within(|| {
        assert_eq!(ask(CONTROL, "POST", "/connect", None), 200);
        assert_eq!(ask(CONTROL, "GET", "/v1/ps", None), 200);
        assert_eq!(ask(CONTROL, "POST", "/v1/rotate-keys", None), 403);
    });
    assert!(host.status("targets").contains(PLANTED));

    // Commands find the socket, even if they are given the TCP address or another run directory.
    for variable in [
        format!("WEAVE_HTTP_ADDR={CONTROL}"),
        "WEFT_RUN_DIR=/nonexistent".to_owned(),
    ] {
        host.shell(&format!("{variable} weft expose 10.9.0.9/24"))
            .ok();
    }
}

/// Checks processes with user ID 0 that a container with the host's network would have.
fn assert_root_needs_net_admin(host: &Host) {
    const WITHOUT: &str = "setpriv --bounding-set -net_admin --inh-caps -net_admin";
    let post = format!("curl -s -d peer={PLANTED} {CONTROL}/connect");
    let on_open_socket = format!(
        r#"sh -c "printf 'POST /connect?peer={PLANTED} HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; cat <&3""#
    );
    let open_socket = "exec 3<>/dev/tcp/127.0.0.1/6784";

    for script in [
        format!("{WITHOUT} {post}"),
        // In its own user namespace, a process has every capability.
        format!("unshare --map-root-user {post}"),
        // The process that opened the socket has dropped the capability.
        format!("{open_socket}; exec {WITHOUT} {on_open_socket}"),
        // It shares the socket with one that has the capability.
        format!("{open_socket}; {WITHOUT} {on_open_socket}; true"),
    ] {
        let said = host.namespace.run("bash", &["-c", &script]);
        assert!(said.contains("CAP_NET_ADMIN"), "{script}: {said}");
    }
}

#[test]
#[ignore = "needs root"]
fn another_host_has_read_only_access() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let address = "192.168.77.1:6784";
    let answer = hosts[0].try_launch(&["--http-addr", address]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(answer.err.contains("read-only access"), "{answer:?}");
    hosts[1].namespace.within(|| assert_may_only_look(address));
    let root = || ask(address, "POST", "/connect", None);
    assert_eq!(hosts[0].namespace.within(root), 200);
}

/// States of sockets whose near (1) or far (2) end is the control port, as `/proc/net/tcp` has them.
fn states(host: &Host, end: usize) -> Vec<String> {
    let read = || std::fs::read_to_string("/proc/thread-self/net/tcp").expect("a table");
    let table = host.namespace.within(read);
    let lines = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let ours = lines.filter(|words| words[end] == "0100007F:1A80" && words[3] != LISTENS);
    ours.map(|words| words[3].to_owned()).collect()
}

const LISTENS: &str = "0A";
const HAS_SENT_ALL: &str = "05";

/// A socket that is closed belongs to nobody, which the kernel shows as user 0. While there is more to read the daemon
/// does not notice the end of its connection.
#[test]
#[ignore = "needs root"]
fn a_client_that_closes_right_after_sending_is_not_taken_for_root() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let pid = host.daemon_pid().expect("a daemon runs");
    signal(pid, Signal::STOP);
    as_nobody(&host, || {
        for _ in 0..4 {
            let mut stream = TcpStream::connect(CONTROL).expect("it listens");
            let body = format!("peer={PLANTED}");
            let length = body.len();
            let request = format!(
                "POST /connect HTTP/1.1\r\nHost: {CONTROL}\r\nContent-Type: {FORM}\r\n\
                 Content-Length: {length}\r\n\r\n{body}more"
            );
            stream.write_all(request.as_bytes()).expect("room");
        }
    });
    wait_until("all to be closed", || {
        states(&host, 2).iter().all(|state| state == HAS_SENT_ALL)
    });
    assert_eq!(states(&host, 1).len(), 4);
    signal(pid, Signal::CONT);
    wait_until("the daemon to be done", || states(&host, 1).is_empty());
    assert!(!host.status("targets").contains(PLANTED));
}

#[test]
#[ignore = "needs root"]
fn members_of_the_control_group_may_use_the_socket_but_not_tcp() {
    let Some(lab) = Lab::plain() else { return };
    let groups = std::fs::read_to_string("/etc/group").expect("a host has groups");
    let number = format!(":{NOBODY}:");
    let line = groups.lines().find(|line| line.contains(&number));
    let line = line.expect("/etc/group has the group of the user nobody");
    let group = line.split(':').next().expect("a name");
    let host = lab.host("a");
    let answer = host.try_launch(&["--control-group", "no-such-group"]);
    assert_eq!(answer.code, 1, "{answer:?}");
    assert!(
        answer.err.contains("no group \"no-such-group\""),
        "{answer:?}"
    );
    host.launch(&["--control-group", group, "--proxy=false"]);
    // A container can have a member's user ID.
    as_nobody(&host, || assert_may_only_look(CONTROL));
    let connect = |user: u32| {
        let as_user = format!("setpriv --reuid {user} --regid {user} --clear-groups");
        // The user may be unable to reach the program by its path.
        host.shell(&format!(
            "exec 3<$(command -v weft); WEAVE_HTTP_ADDR={CONTROL} {as_user} /proc/self/fd/3 connect {PLANTED}"
        ))
    };
    let refused = connect(NOBODY - 1);
    assert!(refused.err.contains("permission denied"), "{refused:?}");
    connect(NOBODY).ok();
    assert!(host.status("targets").contains(PLANTED));

    let run = host.path("run");
    let mode = |path: &Path| {
        let about = std::fs::metadata(path).expect("it exists");
        (about.permissions().mode() & 0o777, about.gid())
    };
    assert_eq!(mode(&run), (0o710, NOBODY));
    assert_eq!(mode(&run.join(api::SOCKET_NAME)), (0o660, NOBODY));
}

#[test]
#[ignore = "needs root and an idle machine"]
fn an_operator_is_answered_while_strangers_use_up_the_descriptors() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let launcher = hosts[0].launcher();
    let mut command = hosts[0].namespace.command("sh");
    let environment = launcher.get_envs();
    command.envs(environment.filter_map(|(name, value)| Some((name, value?))));
    let script = format!("ulimit -n {FEW} && exec \"$0\" launch --no-encryption");
    command.args(["-c", &script, &lab::host::built_weft_path()]);
    Answer::new(&run(&mut command)).ok();
    let target = format!("{}:6783", hosts[0].address(0));
    let connect = |_| TcpStream::connect(&target).expect("the kernel accepts");
    let strangers: Vec<TcpStream> = hosts[1]
        .namespace
        .within(|| (0..STRANGERS).map(connect).collect());
    for _ in 0..5 {
        let watch = Stopwatch::start();
        hosts[0].weft(&["status"]).ok();
        assert!(watch.elapsed() < PROMPT, "{:?}", watch.elapsed());
        std::thread::sleep(Duration::from_secs(1));
    }
    drop(strangers);
    let log = std::fs::read_to_string(hosts[0].path("run/weft.log")).expect("a log");
    let complaints = log.matches("Too many open files").count();
    assert!(complaints < 20, "{complaints} lines");
}
