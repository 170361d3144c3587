//! Kernel tests of what the command line says to a person: errors, waiting, the log, and JSON for every verb.

use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;

use lab::Lab;
use lab::host::{Answer, Container, Host, built_weft_path};
use lab::namespace::{run, signal};
use lab::polling::{LONG, wait_until};
use rustix::process::Signal;
use serde_json::Value;

fn behind(host: &Host, words: &[&str]) -> Child {
    let mut command = host.command();
    command.args(words).stdin(Stdio::null());
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    child.expect("it starts")
}

fn answer(child: Child) -> Answer {
    Answer::new(&child.wait_with_output().expect("it ends"))
}

/// Gives the lines of a pipe one by one, and fails the test when one does not come.
fn lines_of(pipe: Option<impl Read + Send + 'static>) -> impl Fn() -> String {
    let (pipe, (sender, lines)) = (BufReader::new(pipe.expect("a pipe")), channel());
    let pass_on = move || {
        pipe.lines()
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    };
    std::thread::spawn(pass_on);
    move || lines.recv_timeout(LONG).expect("another line")
}

/// Has another program run on a host, with the host's directories in its environment.
fn by(host: &Host, program: &str, words: &[&str]) -> Command {
    let (ours, mut command) = (host.command(), host.namespace.command(program));
    command.envs(
        ours.get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    command.args(words);
    command
}

#[test]
#[ignore = "needs root"]
fn launch_says_in_one_line_what_it_started() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    b.launch(&[]);
    let said = a.try_launch(&[&b.address(0)]);
    let line =
        "weft started as 00:00:00:00:00:01(a): port 6783, encrypted, range 10.32.0.0/12, 1 peer";
    let is_aside = |line: &&str| line.starts_with("WARNING") || line.starts_with("waiting");
    let lines: Vec<&str> = said.err.lines().filter(|line| !is_aside(line)).collect();
    assert_eq!(lines, [line]);
    assert_eq!(said.ok(), "");
}

#[test]
#[ignore = "needs root"]
fn an_invalid_flag_is_refused_before_a_daemon_is_contacted_or_started() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let silent = host
        .namespace
        .within(|| TcpListener::bind("127.0.0.1:6784"));
    let silent = silent.expect("it is free");
    silent.set_nonblocking(true).expect("a socket");
    for word in [
        "--mtu=5",
        "--ipalloc-range=x",
        "--log-level=x",
        "--status-addr=x",
        "a b:c",
    ] {
        assert_eq!(host.try_launch(&[word]).code, 1, "{word}");
    }
    let nobody = silent.accept().expect_err("nobody came");
    assert_eq!(nobody.kind(), ErrorKind::WouldBlock);
    assert!(!host.path("run/weft.log").exists());
}

#[test]
#[ignore = "needs root"]
fn commands_time_out_on_a_suspended_daemon_and_say_why() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let (container, daemon) = (
        lab.container(&host, "c"),
        host.daemon_pid().expect("it runs"),
    );
    signal(daemon, Signal::STOP);
    let attach = ["attach", "--netns", container.namespace.name()];
    let verbs = [
        &["status"][..],
        &["ps"],
        &["env"],
        &["dns-args"],
        &["prime"],
        &["rmpeer", "b"],
        &attach,
    ];
    for said in verbs.map(|words| behind(&host, words)).map(answer) {
        let why = format!(
            "for 5 s: process {daemon} is stopped\nhint: resume it with 'kill -CONT {daemon}'\n"
        );
        assert!(said.code == 7 && said.err.ends_with(&why), "{said:?}");
    }
    assert!(host.weft(&["log"]).ok().contains("Our name is"));
    // It is woken to end, not killed when its time is over.
    let stop = host.weft(&["stop"]);
    assert!(
        stop.code == 0 && stop.err.contains("is stopped"),
        "{stop:?}"
    );
    let log = host.weft(&["log"]).ok();
    assert!(log.contains("stopping on SIGTERM"), "{log}");
}

#[test]
#[ignore = "needs root"]
fn a_name_server_that_is_silent_is_named() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let silent = || UdpSocket::bind("127.0.0.1:53").expect("bound");
    let _silent = host.namespace.within(silent);
    host.set_environment("DNS_ADDRESS", "127.0.0.1");
    let said = Answer::new(&run(host.launcher().args(["dns-lookup", "c"])));
    let is_named = said.err.contains("127.0.0.1:53") && said.err.contains("no answer for 5 s");
    assert!(said.code == 1 && is_named, "{said:?}");
}

#[test]
#[ignore = "needs root"]
fn a_waiting_command_gives_its_reason_and_fails_when_the_daemon_is_suspended() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--ipalloc-init=consensus=3"]);
    let container = lab.container(&host, "c");
    let mut attach = behind(
        &host,
        &["attach", "--wait", "--netns", container.namespace.name()],
    );
    let next = lines_of(attach.stderr.take());
    while next() != "waiting for addresses: awaiting consensus (quorum: 2, known: 1)" {}
    signal(host.daemon_pid().expect("it runs"), Signal::STOP);
    assert!(next().starts_with("weft: the daemon has not answered POST /v1/attach for 5 s"));
    assert_eq!(answer(attach).code, 7);
}

#[test]
#[ignore = "needs root"]
fn a_slow_launch_reports_progress_and_fails_when_the_daemon_is_suspended() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    // It waits for the resolvers of its host as long as nobody writes them.
    let resolvers = lab.directory().join("resolv.conf");
    Answer::new(&run(Command::new("mkfifo").arg(&resolvers))).ok();
    let mut launch = behind(
        &host,
        &[
            "launch",
            "--no-encryption",
            "--name=::1",
            &format!("--resolv-conf={}", resolvers.display()),
        ],
    );
    let next = lines_of(launch.stderr.take());
    while !next().starts_with("waiting for the daemon: process ") {}
    while !next().starts_with("hint: ") {}
    signal(host.daemon_pid().expect("it runs"), Signal::STOP);
    while !next().starts_with("hint: resume it with 'kill -CONT ") {}
    assert_eq!(answer(launch).code, 7);
}

#[test]
#[ignore = "needs root"]
fn a_user_other_than_root_gets_permission_denied() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    // The built one may be in root's home.
    let copy = lab.directory().join("weft").display().to_string();
    Answer::new(&run(Command::new("cp").args([&built_weft_path(), &copy]))).ok();
    let as_nobody = |words: &[&str]| {
        let words = [
            &["--reuid=65534", "--regid=65534", "--clear-groups", &copy],
            words,
        ]
        .concat();
        let said = Answer::new(&run(&mut by(&host, "setpriv", &words)));
        assert_ne!(said.code, 0, "{said:?}");
        assert!(
            said.err.contains("permission denied") && said.err.contains("run it as root"),
            "{said:?}"
        );
    };
    host.launch(&[]);
    for words in [
        &["launch"][..],
        &["stop"],
        &["expose"],
        &["ps"],
        &["connect", "192.168.77.9"],
        &["log"],
    ] {
        as_nobody(words);
    }
    host.weft(&["stop"]).ok();
    host.launch(&["--http-addr="]);
    as_nobody(&["status"]);
}

#[test]
#[ignore = "needs root"]
fn a_daemon_with_other_directories_is_pointed_to_and_left_alone() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--http-addr="]);
    let (run_dir, state_dir) = (host.path("run"), host.path("state"));
    let hint = format!(
        "hint: set WEFT_RUN_DIR={} WEFT_STATE_DIR={} to",
        run_dir.display(),
        state_dir.display()
    );
    for verb in ["status", "log", "stop", "reset"] {
        let (mut command, other) = (host.command(), lab.directory().join("other"));
        command
            .env("WEFT_RUN_DIR", &other)
            .env("WEFT_STATE_DIR", &other);
        let said = Answer::new(&run(command.arg(verb)));
        assert!(
            said.code != 0 && said.err.contains(&hint),
            "{verb}: {said:?}"
        );
    }
    assert_eq!(host.namespace.interfaces("weave"), ["weave"]);
    host.weft(&["stop"]).ok();
    host.launch(&[]);
    let mut command = host.command();
    let said = Answer::new(&run(command
        .env("WEFT_RUN_DIR", lab.directory())
        .arg("status")));
    assert!(said.code == 0 && said.err.contains(&hint), "{said:?}");
}

#[test]
#[ignore = "needs root"]
fn nobody_but_root_can_pose_as_a_daemon_with_other_directories() {
    let Some(lab) = Lab::plain() else { return };
    let (host, lair) = (lab.host("a"), lab.directory().join("lair"));
    std::fs::create_dir(&lair).expect("ours");
    std::os::unix::fs::chown(&lair, Some(65534), None).expect("ours");
    let script = "exec 9>weft.lock; flock 9; echo $$ >&9; echo there; read nothing";
    std::fs::write(lair.join("daemon"), script).expect("ours");
    let mut poser = by(&host, "setpriv", &["--reuid=65534", "sh", "daemon"]);
    poser.current_dir(&lair).env("WEFT_STATE_DIR", &lair);
    let poser = poser.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut poser = poser.expect("it starts");
    lines_of(poser.stdout.take())();
    host.weft(&["stop"]).ok();
    answer(poser);
}

#[test]
#[ignore = "needs root"]
fn an_address_without_a_prefix_length_is_refused_with_the_one_to_add() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--ipalloc-range=10.32.0.0/14"]);
    let container = lab.container(&host, "c");
    for (said, advice) in [
        (container.weft("attach", &["10.33.0.9"]), " 10.33.0.9/14\n"),
        (
            container.weft("detach", &["ip:10.33.0.9"]),
            " ip:10.33.0.9/14\n",
        ),
        (host.weft(&["expose", "192.168.5.1"]), " 192.168.5.1/24\n"),
        (
            container.weft("attach", &["ip:fd00::1"]),
            "only IPv4 addresses are supported\n",
        ),
    ] {
        assert!(said.code == 1 && said.err.ends_with(advice), "{said:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn ps_has_a_header_only_on_a_terminal_and_refuses_an_unknown_namespace() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let (_attached, other) = (lab.attached(&host, "c", &[]), lab.container(&host, "d"));
    assert!(host.weft(&["ps"]).ok().starts_with("weave:expose "));
    assert_eq!(other.weft("ps", &[]).ok(), "\n");
    let unknown = host.weft(&["ps", "--netns", "nobody-knows-it"]);
    assert!(
        unknown.code == 1 && unknown.err.contains("nobody-knows-it"),
        "{unknown:?}"
    );
    lab::require::program("script");
    let line = format!("{} ps", built_weft_path());
    let shown = Answer::new(&run(&mut by(
        &host,
        "script",
        &["-qec", &line, "/dev/null"],
    )))
    .ok();
    let rows: Vec<Vec<&str>> = shown
        .lines()
        .map(|row| row.split_whitespace().collect())
        .collect();
    assert_eq!(rows[0], ["ID", "NAME", "MAC", "ADDRESSES"]);
    assert_eq!((rows.len(), rows[2][3]), (3, "10.32.0.1/12"));
}

#[test]
#[ignore = "needs root"]
fn the_log_is_followed_and_narrowed_to_a_peer_by_any_of_its_names() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, c] = lab.hosts(["a", "b", "c"]);
    a.launch(&[]);
    b.join(&[&a]);
    a.wait_established(1);
    let mut follower = behind(&a, &["log", "--follow", "--peer", &c.peer_name()]);
    assert!(lines_of(follower.stderr.take())().contains("no log line mentions"));
    c.join(&[&a]);
    let first = lines_of(follower.stdout.take())();
    assert!(first.contains(&c.peer_name()), "{first}");
    follower.kill().expect("it is ours");
    answer(follower);
    for called in ["b", &b.peer_name(), &b.address(0)] {
        let about = a.weft(&["log", "--peer", called]).ok();
        assert!(
            about.contains("connection accepted") && about.contains("(b)"),
            "{called}: {about}"
        );
        assert!(
            !about.contains("(c)") && !about.contains("Our name"),
            "{called}: {about}"
        );
    }
}

/// Sees that keys are in snake case, and that no text has blanks to fill a column.
fn assert_plain(value: &Value) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                let is_snake = |letter| matches!(letter, 'a'..='z' | '0'..='9' | '_');
                assert!(key.chars().all(is_snake), "{key}");
                if key != "text" {
                    assert_plain(value);
                }
            }
        }
        Value::Array(values) => values.iter().for_each(assert_plain),
        Value::String(text) => assert!(!text.contains("  ") && text.trim() == text, "{text:?}"),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Commands in their order: the words, with `@` for the container; the exit status; a pointer into the answer, and what is
/// there if that is known.
const ALONE: &str = r#"
status | 7 | /exit_status | 7
stats | 1 | /hint | "did you mean status?"
daemon --mtu=5 | 1 | /error
launch --version | 0 | /text
daemon --print-peer-name | 0 | /name
dns-args | 7 | /exit_status | 7
launch --name=::1 --nickname=a | 0 | /nickname | "a"
verify-encryption | 1 | /code | "no-connection"
prime | 0 | /primed | true
attach 10.32.0.5/12 @ | 0 | /addresses | ["10.32.0.5/12"]
claim 10.32.0.6/12 @ | 0 | /addresses | ["10.32.0.6/12"]
expose 10.32.0.5/12 | 1 | /code
expose 10.32.0.7/12 | 0 | /addresses | ["10.32.0.7/12"]
dns-add @ -h c.weave.local | 0 | /count | 1
dns-lookup c | 0 | /addresses | ["10.32.0.5"]
dns-args | 0 | /domain
ps @ | 0 | /0/addresses | ["10.32.0.5/12"]
connect 192.168.77.2 192.168.77.9 | 0 | /targets/0 | "192.168.77.2""#;
const CONNECTED: &str = r#"
status | 0 | /connections/0/nickname | "b"
status connections | 0 | /0/tunnel/kind | "sleeve"
status ipam | 0 | /ring/0/peer/nickname | "a"
rotate-keys | 0 | /renewed/0/nickname | "b"
ping nobody | 1 | /error
forget 192.168.77.2 192.168.77.9 | 0 | /targets | []"#;
const LEFT: &str = r#"
acknowledge peer-lost | 1 | /error
rmpeer b | 0 | /taken/0/target | "b"
rmpeer nobody | 1 | /taken | []
dns-remove @ | 0 | /count | 1
detach 10.32.0.5/12 @ | 0 | /addresses | ["10.32.0.5/12"]
publish 8080 web.shop:80 | 0 | /containers | []
status ports | 0 | /ports/0/port | "8080/tcp"
unpublish 8080 | 0 | /ports | []
client list | 0 | /clients | []
client remove anna | 1 | /error
hide 10.32.0.7/12 | 0 | /addresses | ["10.32.0.7/12"]
report -f {{.Router.Port}} | 0 | /text | "6783"
attach-bridge | 1 | /error
bridge-type | 0 | /type
docker-bridge-ip | 1 | /error
env | 0 | /docker_host
config | 0 | /docker_host
passphrase | 0 | /passphrase
ipv6-prefix | 0 | /prefix
passphrase change --yes | 1 | /error
expel b --yes | 1 | /error
invite | 1 | /hint
join 192.0.2.1 | 1 | /hint
version | 0 | /daemon
help | 0 | /text
man | 0 | /text
completion bash | 0 | /text
wg far-too-long-for-an-interface | 1 | /error
takeover | 1 | /error
setup-cni --bin-dir /dev/null/bin --conf-dir /dev/null/conf | 1 | /error
kube | 2 | /error
explain 10.32.0.5 10.32.0.5 | 1 | /error
doctor --config /dev/null/weft.toml | 2 | /result | "broken"
policy explain a b | 1 | /error
flows | 1 | /error
compose web | 1 | /error
status policy | 1 | /error
upgrade | 0 | /pid
init | 0 | /encryption | true
config set dns-ttl 5 | 0 | /reloaded | true
reload | 0 | /pid
restart | 0 | /pid
stop | 0 | /stopped | true
reset --force | 0 | /stopped | false"#;

fn assert_answers_in_json(container: &Container, commands: &str) {
    for row in commands.trim().lines() {
        let cells: Vec<&str> = row.split(" | ").collect();
        let line = cells[0].replace('@', &format!("--netns {}", container.namespace.name()));
        let mut command = container.host().command();
        command.env("WEAVE_PASSWORD", lab::PASSWORD);
        let said = Answer::new(&run(command.args(line.split(' ')).arg("--json")));
        assert_eq!(said.code.to_string(), cells[1], "{row}: {said:?}");
        let value: Value = serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{said:?}"));
        assert_plain(&value);
        let found = value.pointer(cells[2]).map(Value::to_string);
        let is_right =
            found.is_some_and(|found| cells.get(3).is_none_or(|wanted| *wanted == found));
        assert!(is_right, "{row}: {value}");
    }
}

#[test]
#[ignore = "needs root"]
fn every_command_prints_consistently_named_json_also_on_failure() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let container = lab.container(&a, "c");
    b.launch(&["--ipalloc-init=observer"]);
    assert_answers_in_json(&container, ALONE);
    a.wait_established(1);
    wait_until("an answer in time", || {
        let succeeds = |words: &&[&str]| {
            let said = a.weft(&[words, &["--json"][..]].concat());
            assert_plain(&serde_json::from_str(&said.out).expect("JSON"));
            said.code == 0
        };
        [&["ping", "b"][..], &["verify-encryption"]]
            .iter()
            .all(succeeds)
    });
    assert_answers_in_json(&container, CONNECTED);
    let _there = lab.attached(&b, "c", &[]);
    b.weft(&["stop"]).ok();
    a.wait_peers(1);
    assert_answers_in_json(&container, LEFT);
    let help = a.weft(&["help", "all"]).ok();
    let listed = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let listed = listed.map_while(|line| line.strip_prefix("  ")?.split([' ', ',']).next());
    let asked = [ALONE, CONNECTED, LEFT].concat();
    let missing: Vec<&str> = listed
        .filter(|verb| !asked.contains(&format!("\n{verb} ")))
        .collect();
    // Its lines are an object each.
    assert_eq!(missing, ["log"]);
}

#[test]
#[ignore = "needs root"]
fn the_json_log_has_one_object_per_line_and_the_report_ends_with_a_newline() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let log = host.weft(&["log", "--json"]).ok();
    let parse = |line| serde_json::from_str::<Value>(line).expect("JSON");
    assert!(
        log.lines().map(parse).any(|line| line["level"] == "info"),
        "{log}"
    );
    assert!(host.weft(&["report"]).ok().ends_with("}\n"));
    assert_eq!(
        host.weft(&["report", "-f", "{{.Router.Port}}"]).ok(),
        "6783"
    );
    let line = format!("{} report -f '{{{{.Router.Port}}}}'", built_weft_path());
    let on_terminal = run(&mut by(&host, "script", &["-qec", &line, "/dev/null"]));
    assert_eq!(Answer::new(&on_terminal).ok(), "6783\r\n");
    host.kill_everything();
    wait_until("the log of a dead daemon", || host.weft(&["log"]).code == 0);
}
