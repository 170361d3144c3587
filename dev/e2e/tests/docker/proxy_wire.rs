//! What goes through the proxy as it came, and the ways there (T and a number: `dev/xtask/src/tidy/claims/weave-tests.tsv`).

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;

use lab::Lab;
use lab::docker::{Engine, IMAGE, Place};
use lab::health_conditions::{wait_over, wait_trouble};
use lab::namespace::{run, text};
use lab::polling::wait_until;

/// T655, and streams in both directions with an end in one of them.
#[test]
#[ignore = "needs root and Docker"]
fn streams_pass_byte_for_byte_in_both_directions() {
    let Some(place) = Place::new(40, &[]) else {
        return;
    };
    let engine = &place.engine;
    let line = "x".repeat(200_000);
    let print = format!("head -c {} /dev/zero | tr '\\0' x; echo", line.len());
    engine.through(&["run", "--name", "long", IMAGE, "sh", "-c", &print]);
    assert_eq!(engine.through(&["logs", "long"]), line);

    let input: Vec<u8> = (0..3_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let sum = "md5sum; echo end";
    let ways: [&[&str]; 2] = [
        &["run", "-i", "--rm", IMAGE, "sh", "-c", sum],
        &["exec", "-i", "idle", "sh", "-c", sum],
    ];
    engine.idle_through("idle", &[]);
    for way in ways {
        let summed = [engine.direct(way), engine.proxied(way)].map(|mut command| {
            let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut client = command.spawn().expect("docker runs");
            let mut stdin = client.stdin.take().expect("it was asked for");
            stdin.write_all(&input).expect("it listens");
            drop(stdin);
            text(&client.wait_with_output().expect("a child of ours").stdout)
        });
        assert_eq!(summed[0], summed[1]);
        assert!(summed[1].ends_with("-\nend\n"), "{summed:?}");
    }
    let file = place.directory().join("file");
    std::fs::write(&file, &input).expect("the lab's directory is writable");
    let path = file.to_string_lossy();
    engine.through(&["cp", &path, "idle:/file"]);
    let back = place.directory().join("back");
    engine.through(&["cp", "idle:/file", &back.to_string_lossy()]);
    assert!(std::fs::read(back).expect("a file") == input);
}

/// The proxy is the engine, and the engine is root.
#[test]
#[ignore = "needs root and Docker"]
fn the_proxy_socket_has_the_permissions_of_the_engines_socket() {
    let Some(place) = Place::new(44, &[]) else {
        return;
    };
    let state = |url: String| {
        let path = url.trim_start_matches("unix://").to_owned();
        let file = std::fs::metadata(path).expect("a socket");
        (file.uid(), file.gid(), file.mode() & 0o777)
    };
    let engine = &place.engine;
    assert_eq!(state(engine.proxy_url()), state(engine.url()));
    let listening = || place.host.namespace.run("ss", &["-Hltn"]);
    assert!(!listening().contains("2375"), "{}", listening());
    let log = || std::fs::read_to_string(place.host.path("run/weft.log")).expect("a log");
    assert!(!log().contains("has no TLS"));
    place.host.weft(&["stop"]).ok();
    place
        .host
        .launch(&["-H", "tcp://127.0.0.1:12375", "--no-detect-tls"]);
    assert!(listening().contains("127.0.0.1:12375"));
    wait_until("the log warns of it", || log().contains("has no TLS"));
    assert_eq!(log().matches("has no TLS").count(), 1);
}

/// For three seconds, or as many as `WEFT_TRIAL_SECS` says.
#[test]
#[ignore = "needs root and Docker"]
fn logs_are_followed_line_by_line_to_their_end() {
    let Some(place) = Place::new(43, &[]) else {
        return;
    };
    let engine = &place.engine;
    let count: u32 = std::env::var("WEFT_TRIAL_SECS").map_or(3, |secs| secs.parse().expect("secs"));
    let talk = format!("i=0; while [ $i -lt {count} ]; do echo $i; sleep 1; i=$((i+1)); done");
    engine.through(&["run", "-d", "--name", "talks", IMAGE, "sh", "-c", &talk]);
    let mut follower = engine.proxied(&["logs", "--follow", "talks"]);
    let mut follower = follower
        .stdout(Stdio::piped())
        .spawn()
        .expect("docker runs");
    let mut lines = BufReader::new(follower.stdout.take().expect("asked for")).lines();
    let mut said = vec![lines.next().expect("a line").expect("text")];
    // It has not waited for the end.
    let is_running = ["inspect", "-f", "{{.State.Running}}", "talks"];
    assert_eq!(engine.docker(&is_running), "true");
    said.extend(lines.map(|line| line.expect("text")));
    let expected: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    assert_eq!(said, expected);
    assert!(follower.wait().expect("a child of ours").success());
}

/// T650 and T690.
#[test]
#[ignore = "needs root and Docker"]
fn env_and_config_point_to_the_proxy_only_while_it_runs() {
    let Some(place) = Place::new(41, &["--proxy=false"]) else {
        return;
    };
    let weft = |words: &[&str], host: &str| {
        let output = run(place.host.command().args(words).env("DOCKER_HOST", host));
        (output.status.code(), text(&output.stdout))
    };
    assert_eq!(weft(&["env"], ""), (Some(0), String::new()));
    assert_eq!(weft(&["config"], ""), (Some(1), String::new()));
    let restore = || {
        let mut command = place.host.command();
        command
            .args(["env", "--restore"])
            .env("ORIG_DOCKER_HOST", "tcp://b:1");
        text(&run(&mut command).stdout)
    };
    assert_eq!(restore(), "DOCKER_HOST=tcp://b:1\n");
    place.host.weft(&["stop"]).ok();
    place.host.set_environment("DOCKER_TLS_VERIFY", "1");
    let by_tls = place
        .host
        .try_launch(&["--docker-api=tcp://127.0.0.1:2376"]);
    assert!(
        by_tls.code == 1 && by_tls.err.contains("uses TLS"),
        "{by_tls:?}"
    );
    place.host.set_environment("DOCKER_TLS_VERIFY", "");
    assert_eq!(weft(&["env"], ""), (Some(7), String::new()));

    let socket = place.directory().join("own/docker.sock");
    let unix = format!("unix://{}", socket.display());
    place
        .host
        .launch(&["-H", &unix, "-H", "tcp://0.0.0.0:12375", "--no-detect-tls"]);
    let before = "tcp://127.0.0.1:2375";
    let tcp = "tcp://127.0.0.1:12375";
    let expected = format!("export DOCKER_HOST={tcp} ORIG_DOCKER_HOST={before}\n");
    assert_eq!(weft(&["env"], before), (Some(0), expected));
    assert_eq!(weft(&["env"], tcp).1, format!("export DOCKER_HOST={tcp}\n"));
    assert_eq!(weft(&["config"], "").1, format!("-H={tcp}\n"));
    let status = place.host.weft(&["status"]).ok();
    let line = format!("Address: tcp://0.0.0.0:12375, {unix}\n");
    assert!(
        status.contains("Service: proxy\n") && status.contains(&line),
        "{status}"
    );
    for way in [tcp, &unix] {
        let said = place
            .engine
            .at(way, &["run", "--rm", IMAGE, "hostname", "-i"])
            .ok();
        assert!(said.starts_with("10.32."), "{said}");
    }
    let wrong = place.host.try_launch(&["-H", "npipe://x"]);
    assert!(wrong.err.contains("Invalid protocol format: \"npipe://x\"") || wrong.code == 3);
}

/// Writes `ca.pem`, and `cert.pem` and `key.pem` for both server and client.
pub(crate) fn make_certificates(directory: &Path) {
    let path = |name: &str| directory.join(name).to_string_lossy().into_owned();
    let openssl = |words: &str| {
        let words: Vec<String> = words
            .split(' ')
            .map(|word| word.replace('@', &path("")))
            .collect();
        let output = run(std::process::Command::new("openssl").args(words));
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    openssl(
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -keyout @ca.key -out @ca.pem -days 2",
    );
    std::fs::write(path("names"), "subjectAltName=IP:127.0.0.1").expect("written");
    openssl("req -newkey rsa:2048 -nodes -subj /CN=both -keyout @key.pem -out @both.csr");
    openssl(
        "x509 -req -in @both.csr -CA @ca.pem -CAkey @ca.key -CAcreateserial -extfile @names -out @cert.pem -days 2",
    );
}

/// T670.
#[test]
#[ignore = "needs root and Docker"]
fn clients_by_tcp_need_a_certificate_if_that_is_asked_for() {
    let Some(place) = Place::new(42, &["--proxy=false"]) else {
        return;
    };
    let directory = place.directory();
    make_certificates(directory);
    let path = |name: &str| directory.join(name).to_string_lossy().into_owned();
    place.host.weft(&["stop"]).ok();
    let flags = ["ca", "cert", "key"].map(|name| {
        let flag = if name == "ca" { "cacert" } else { name };
        format!("--tls{flag}={}", path(&format!("{name}.pem")))
    });
    let [ca, cert, key] = flags.each_ref().map(String::as_str);
    place
        .host
        .launch(&["-H", "tcp://127.0.0.1:12376", "--tlsverify", ca, cert, key]);
    let at = |flags: &[&str]| {
        let words = [flags, &["version", "-f", "{{.Server.Version}}"]].concat();
        place.engine.at("tcp://127.0.0.1:12376", &words)
    };
    let answer = at(&["--tlsverify", ca, cert, key]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(at(&["--tlsverify", ca, "--tlscert=", "--tlskey="]).code != 0);
    assert!(at(&[]).code != 0);
}

#[test]
#[ignore = "needs root and Docker"]
fn a_tcp_port_verifies_clients_while_the_engine_does_and_is_closed_while_that_is_unknown() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    make_certificates(lab.directory());
    let path = |name: &str| lab.directory().join(name).display().to_string();
    let [ca, cert, key, config] = ["ca.pem", "cert.pem", "key.pem", "daemon.json"].map(path);
    let get = |scheme: &str, flags: &str| {
        let url = format!("{scheme}://127.0.0.1:12375/version");
        host.shell(&format!(
            "curl -sS -m 60 -o /dev/null -w '%{{http_code}}' --cacert {ca} {flags} {url}"
        ))
        .out
    };
    let identity = format!("--cert {cert} --key {key}");
    let statuses = || [get("http", ""), get("https", ""), get("https", &identity)];
    let no_response = "000";

    host.launch(&[
        "--docker-api",
        &Engine::url_on(&host),
        "--plugin=false",
        "-H",
        "tcp://127.0.0.1:12375",
    ]);
    wait_trouble(&host, "proxy-port-closed");
    assert_eq!(get("http", ""), no_response);

    // To Docker, `tls` alone means that it verifies clients.
    let settings =
        serde_json::json!({ "tls": true, "tlscacert": ca, "tlscert": cert, "tlskey": key });
    std::fs::write(&config, settings.to_string()).expect("written");
    let mut engine = Engine::start_with(
        &host,
        &["--bip", "172.21.43.1/24", "--config-file", &config],
    );
    wait_over(&host, "proxy-port-closed");
    assert_eq!(statuses(), [no_response, no_response, "200"]);
    assert!(
        !host
            .weft(&["status"])
            .ok()
            .contains("proxy-unauthenticated")
    );

    // An edit counts when the engine restarts.
    std::fs::write(&config, "{}").expect("written");
    assert_eq!(get("http", ""), no_response);
    host.weft(&["reload"]).ok();
    let closed = wait_trouble(&host, "proxy-port-closed");
    assert!(
        closed.contains("has changed since Docker started"),
        "{closed}"
    );
    assert_eq!(get("http", ""), no_response);
    engine.stop();
    engine.start_again();
    wait_until("the new settings to be read", || {
        wait_trouble(&host, "proxy-port-closed").contains("no client certificates")
    });
    assert_eq!(statuses(), [no_response; 3]);

    host.weft(&["config", "set", "tlsverify", "false"]).ok();
    wait_trouble(&host, "proxy-unauthenticated");
    assert_eq!(statuses(), ["200", no_response, no_response]);
}
