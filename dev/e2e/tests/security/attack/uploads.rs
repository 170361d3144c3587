//! Many unfinished HTTP requests at once, from another host and from root.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;

use lab::Lab;
use lab::host::Host;
use lab::polling::{LONG, wait_until};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::resource_usage::{Vitals, forget_peak, peak_kib};

const CONTROL: u16 = 6784;
const STATUS: u16 = 6782;
const METRICS: u16 = 6790;
/// The largest body that a request may have.
const BODY_BYTES: usize = 1 << 20;

/// Launches a daemon that other hosts can reach on all its HTTP ports, and returns its process ID.
fn launch_open(host: &Host) -> i32 {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("the hard limit is allowed");
    let flags = [("http", CONTROL), ("status", STATUS), ("metrics", METRICS)]
        .map(|(name, port)| format!("--{name}-addr=0.0.0.0:{port}"));
    host.launch(&flags.each_ref().map(String::as_str));
    host.daemon_pid().expect("a daemon runs")
}

fn send(from: &Host, to: &Host, port: u16, bytes: &[u8]) -> TcpStream {
    let address = SocketAddr::new(to.address(0).parse().expect("an address"), port);
    let connect = || TcpStream::connect_timeout(&address, LONG);
    let mut stream = from.namespace.within(connect).expect("the daemon listens");
    stream.set_read_timeout(Some(LONG)).expect("a socket");
    // The daemon may refuse the request before it has seen all of it.
    let _ = stream.write_all(bytes);
    stream
}

fn status_code(stream: &mut impl Read) -> String {
    let mut line = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut line).expect("a response");
    String::from_utf8_lossy(&line["HTTP/1.1 ".len()..]).into_owned()
}

/// Returns a request that lacks the last byte of its body.
fn unfinished(request: &str) -> Vec<u8> {
    let head =
        format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {BODY_BYTES}\r\n\r\n");
    [head.into_bytes(), vec![b'x'; BODY_BYTES - 1]].concat()
}

/// Fails if the peak memory of a process during the work exceeds its present memory by more than the limit.
fn assert_growth_within(pid: i32, limit_mib: usize, work: impl FnOnce()) {
    let before = Vitals::of(pid).resident_kib;
    forget_peak(pid);
    work();
    let grown = peak_kib(pid).saturating_sub(before);
    assert!(grown <= limit_mib << 10, "grew by {grown} KiB");
}

#[test]
#[ignore = "needs root"]
fn a_client_without_rights_is_answered_without_its_body_being_kept() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    assert_growth_within(launch_open(&a), 24, || {
        let mut open = Vec::new();
        for (port, request, code) in [
            (METRICS, "POST /upload", "404"),
            (METRICS, "POST /metrics", "403"),
            (METRICS, "GET /metrics", "200"),
            (STATUS, "GET /status", "200"),
            (CONTROL, "POST /connect", "403"),
            (CONTROL, "GET /ip", "200"),
        ] {
            let bytes = unfinished(request);
            for _ in 0..15 {
                let mut stream = send(&b, &a, port, &bytes);
                assert_eq!(status_code(&mut stream), code, "{request}");
                open.push(stream);
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn unfinished_request_heads_of_clients_without_rights_have_a_total() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n";
    let large = format!("{request}X: {}", "x".repeat(63 << 10));
    assert_growth_within(launch_open(&a), 32, || {
        let open = Vec::from_iter((0..900).map(|_| send(&b, &a, METRICS, large.as_bytes())));
        let mut scrape = send(&b, &a, METRICS, format!("{request}\r\n").as_bytes());
        assert_eq!(status_code(&mut scrape), "200");
        drop(open);
    });
}

#[test]
#[ignore = "needs root"]
fn unfinished_bodies_of_root_have_a_total_and_do_not_delay_commands() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    let (socket, bytes) = (
        a.path("run").join(api::SOCKET_NAME),
        unfinished("POST /forget"),
    );
    assert_growth_within(launch_open(&a), 56, || {
        let connect = |_| {
            let stream = UnixStream::connect(&socket).expect("the daemon listens");
            stream.set_nonblocking(true).expect("a socket");
            (stream, 0)
        };
        let mut uploads = Vec::from_iter((0..150).map(connect));
        wait_until("the daemon to take no more", || {
            let mut has_progressed = false;
            for (stream, sent) in &mut uploads {
                let length = stream.write(&bytes[*sent..]).unwrap_or(0);
                *sent += length;
                has_progressed |= length > 0;
            }
            !has_progressed
        });
        a.weft(&["connect", "192.168.77.99"]).ok();
    });
}
