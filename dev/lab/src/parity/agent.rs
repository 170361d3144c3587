//! The program that runs in every container of the comparison, on the hosts and on the LAN.
//!
//! It tells its name to whoever connects, and makes probes on request. Requests arrive at the socket `NAME` in a shared
//! directory, one on each line, and are carried out at the same time. That costs far less than `docker exec`.
//!
//! This file is also compiled alone, so it uses only the standard library.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

/// The result of a probe that got no response.
pub const NOTHING: &str = "nothing";
/// An address beyond the LAN.
pub const OUTSIDE: &str = "203.0.113.10";
/// The same for IPv6.
pub const OUTSIDE_V6: &str = "2001:db8:ffff::10";
/// The multicast group that all containers join.
pub const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
/// The port of the server, for TCP and UDP.
pub const PORT: u16 = 80;

const TIMEOUT: Duration = Duration::from_secs(1);
/// What each end of a TCP connection sends. It takes several segments, so a wrong MTU shows.
const PADDING: [u8; 4096] = [b' '; 4096];

struct Agent {
    name: String,
    /// The source of its default route when it started.
    first_source: String,
    first_interfaces: BTreeSet<String>,
    /// The socket that keeps the container in [`GROUP`].
    membership: Mutex<Option<UdpSocket>>,
}

/// Runs the program with its arguments `DIRECTORY NAME`.
pub fn main() -> io::Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [directory, name] = arguments.as_slice() else {
        return Err(io::Error::other("expected a directory and a name"));
    };
    let agent = Agent {
        name: name.clone(),
        first_source: or_nothing(source_towards(OUTSIDE)),
        first_interfaces: interface_indexes()?,
        membership: Mutex::default(),
    };

    // In a shared network namespace, another agent has the port.
    let any = [format!("[::]:{PORT}"), format!("0.0.0.0:{PORT}")];
    let tcp = any.iter().find_map(|any| TcpListener::bind(any).ok());
    let udp = any.iter().find_map(|any| UdpSocket::bind(any).ok());

    let path = format!("{directory}/{name}");
    let _ = std::fs::remove_file(&path);
    let requests = UnixListener::bind(path)?;

    let agent = &agent;
    thread::scope(|scope| {
        if let Some(tcp) = &tcp {
            scope.spawn(move || {
                for stream in tcp.incoming().flatten() {
                    scope.spawn(move || agent.serve_tcp(stream));
                }
            });
        }
        if let Some(udp) = &udp {
            scope.spawn(move || agent.serve_udp(udp));
        }
        for stream in requests.incoming().flatten() {
            scope.spawn(move || agent.serve_requests(stream));
        }
    });
    Ok(())
}

impl Agent {
    fn greeting(&self, client: SocketAddr) -> String {
        format!("{} sees {}", self.name, client.ip().to_canonical())
    }

    fn serve_tcp(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.read_exact(&mut PADDING.clone())?;
        stream.write_all(&PADDING)?;
        stream.write_all(self.greeting(stream.peer_addr()?).as_bytes())
    }

    fn serve_udp(&self, socket: &UdpSocket) {
        while let Ok((_, client)) = socket.recv_from(&mut [0]) {
            // The client may be unreachable, which is then the probe's result.
            let _ = socket.send_to(self.greeting(client).as_bytes(), client);
        }
    }

    fn serve_requests(&self, mut stream: UnixStream) -> io::Result<()> {
        let requests = io::read_to_string(&stream)?;
        thread::scope(|scope| {
            let start = |request| scope.spawn(move || or_nothing(self.probe(request)));
            for probe in Vec::from_iter(requests.lines().map(start)) {
                writeln!(stream, "{}", probe.join().expect("no probe panics"))?;
            }
            Ok(())
        })
    }

    fn probe(&self, request: &str) -> io::Result<String> {
        let (verb, operand) = request.split_once(' ').unwrap_or((request, ""));
        let address = || operand.parse().map_err(io::Error::other);
        match verb {
            "start" if self.first_interfaces != interface_indexes()? => Ok("outdated".to_owned()),
            "start" => Ok(self.first_source.clone()),
            "join" => self.join_group(),
            "source" => source_towards(operand),
            "lookup" => look_up(operand),
            "tcp" => ask_by_tcp(address()?),
            "udp" => ask_by_udp(address()?),
            "call" => call_all(operand),
            "sh" => shell(operand),
            _ => Ok(format!("unknown request {verb}")),
        }
    }

    /// Joins the group on the interface that the kernel chooses now.
    fn join_group(&self) -> io::Result<String> {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        let joined = socket.join_multicast_v4(&GROUP, &Ipv4Addr::UNSPECIFIED);
        *self.membership.lock().expect("no holder panics") = Some(socket);
        joined.map(|()| "joined".to_owned())
    }
}

/// Returns a result as one line with single spaces.
fn or_nothing(result: io::Result<String>) -> String {
    let text = result.unwrap_or_default();
    let words = Vec::from_iter(text.split_whitespace());
    if words.is_empty() {
        return NOTHING.to_owned();
    }
    words.join(" ")
}

fn interface_indexes() -> io::Result<BTreeSet<String>> {
    let links = std::fs::read_dir("/sys/class/net")?.flatten();
    let read = |link: std::fs::DirEntry| std::fs::read_to_string(link.path().join("ifindex")).ok();
    Ok(links.filter_map(read).collect())
}

fn connected_udp(server: SocketAddr) -> io::Result<UdpSocket> {
    let any = if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    };
    let socket = UdpSocket::bind(any)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    Ok(socket)
}

/// Returns the address that many cluster programs advertise: the source of the route to an address.
fn source_towards(address: &str) -> io::Result<String> {
    let server = SocketAddr::new(address.parse().map_err(io::Error::other)?, PORT);
    Ok(connected_udp(server)?.local_addr()?.ip().to_string())
}

fn look_up(name: &str) -> io::Result<String> {
    let found = (name, PORT).to_socket_addrs()?;
    Ok(found.map(|found| format!("{} ", found.ip())).collect())
}

fn ask_by_tcp(server: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    // The kernel has accepted it. On a busy machine the server then waits for its turn behind the threads of its own probes.
    stream.set_read_timeout(Some(10 * TIMEOUT))?;
    stream.write_all(&PADDING)?;
    io::read_to_string(stream)
}

fn ask_by_udp(server: SocketAddr) -> io::Result<String> {
    let socket = connected_udp(server)?;
    socket.send(b"?")?;

    let mut response = [0; 256];
    let length = socket.recv(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..length]).into_owned())
}

/// Sends a datagram to a multicast or broadcast address, and returns the names of those who respond.
fn call_all(address: &str) -> io::Result<String> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_broadcast(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(b"?", (address, PORT))?;

    let mut names = BTreeSet::new();
    let mut response = [0; 256];
    while let Ok(length) = socket.recv(&mut response) {
        let response = String::from_utf8_lossy(&response[..length]);
        names.extend(response.split(' ').next().map(str::to_owned));
    }
    Ok(Vec::from_iter(names).join(" "))
}

fn shell(script: &str) -> io::Result<String> {
    let output = Command::new("sh").args(["-c", script]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
