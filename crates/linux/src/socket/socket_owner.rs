//! Finds the user who owns the other end of a local TCP connection.
//!
//! It uses `sock_diag(7)`, or `/proc/net/tcp` where that is missing. Only an open socket has an owner: a closed one
//! that is still sending its data shows user 0.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use libc::NETLINK_SOCK_DIAG;
use netlink_sys::{Socket, SocketAddr as NetlinkAddr};
use rustix::fs::fstat;
use rustix::net::{getpeername, getsockname};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const ESTABLISHED: u8 = 1;
/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: usize = HEADER_BYTES + 56;
/// The size of `nlmsghdr` and `inet_diag_msg`.
const ANSWER_BYTES: usize = HEADER_BYTES + 72;
/// The kernel answers at once.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses and socket inode of an accepted TCP connection, by which [`owner_of`] finds the client's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    ours: SocketAddr,
    theirs: SocketAddr,
    /// The inode of our socket.
    inode: u64,
}

impl Connection {
    /// Identifies the connection of a socket.
    ///
    /// # Errors
    ///
    /// The connection has ended.
    pub fn of(socket: impl AsFd) -> io::Result<Self> {
        Ok(Self {
            ours: getsockname(&socket)?.try_into()?,
            theirs: getpeername(&socket)?
                .ok_or(io::ErrorKind::NotConnected)?
                .try_into()?,
            inode: fstat(&socket)?.st_ino,
        })
    }
}

/// A client's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// The ID of the user who opened it.
    pub user: u32,
    /// Its inode.
    pub inode: u32,
}

/// Returns the owner of the socket at the other end of a connection, if that socket is open and in the network
/// namespace of the calling thread.
///
/// # Errors
///
/// The kernel's socket tables could not be read.
pub fn owner_of(connection: &Connection) -> io::Result<Option<Owner>> {
    owner(connection, ask)
}

fn owner(
    connection: &Connection,
    ask: impl Fn(SocketAddr, SocketAddr) -> io::Result<Option<End>> + Copy,
) -> io::Result<Option<Owner>> {
    match other_end(connection, ask) {
        // A kernel without `sock_diag` gives the same reply as for a connection that has ended.
        Err(_) | Ok(None) if !matches!(ask(connection.ours, connection.theirs), Ok(Some(_))) => {
            let table = read_table()?;
            other_end(connection, |near, far| Ok(find(&table, near, far)))
        }
        known => known,
    }
}

/// One end of a connection, as the kernel knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct End {
    state: u8,
    /// The inode of the socket, or 0 if it has been closed.
    inode: u32,
    user: u32,
}

impl End {
    const fn is_open(self) -> bool {
        self.state == ESTABLISHED && self.inode != 0
    }
}

/// Returns the owner of the client's socket. It then checks that our end is still the same socket, because a later
/// connection may have the same addresses.
fn other_end(
    connection: &Connection,
    ask: impl Fn(SocketAddr, SocketAddr) -> io::Result<Option<End>>,
) -> io::Result<Option<Owner>> {
    let Connection {
        ours,
        theirs,
        inode,
    } = *connection;
    let Some(far) = ask(theirs, ours)?.filter(|end| end.is_open()) else {
        return Ok(None);
    };

    let near = ask(ours, theirs)?;
    let near = near.filter(|end| end.is_open() && u64::from(end.inode) == inode);
    Ok(near.map(|_| Owner {
        user: far.user,
        inode: far.inode,
    }))
}

/// Queries `sock_diag` for the socket that is bound to `near` and connected to `far`.
fn ask(near: SocketAddr, far: SocketAddr) -> io::Result<Option<End>> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&NetlinkAddr::new(0, 0))?;
    let timeout = rustix::net::sockopt::Timeout::Recv;
    rustix::net::sockopt::set_socket_timeout(&socket, timeout, Some(REPLY_TIMEOUT))?;

    socket.send(&request(near, far), 0)?;
    let mut answer = [0; 4096];
    let length = socket.recv(&mut answer, 0)?;
    read_answer(&answer[..length], [near, far])
}

/// Returns the ports and addresses of an `inet_diag_sockid`, in network byte order.
fn connection_id(near: SocketAddr, far: SocketAddr) -> [u8; 36] {
    let mut id = [0; 36];
    id[..2].copy_from_slice(&near.port().to_be_bytes());
    id[2..4].copy_from_slice(&far.port().to_be_bytes());
    for (ip, offset) in [(near.ip(), 4), (far.ip(), 20)] {
        match ip.to_canonical() {
            IpAddr::V4(ip) => id[offset..offset + 4].copy_from_slice(&ip.octets()),
            IpAddr::V6(ip) => id[offset..offset + 16].copy_from_slice(&ip.octets()),
        }
    }
    id
}

fn request(near: SocketAddr, far: SocketAddr) -> [u8; REQUEST_BYTES] {
    // `nlmsghdr`: the length, the type and the flags.
    let mut request = [0; REQUEST_BYTES];
    let length = u32::try_from(REQUEST_BYTES).expect("a small number");
    request[..4].copy_from_slice(&length.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    let is_request: u16 = 1;
    request[6..8].copy_from_slice(&is_request.to_ne_bytes());

    // `inet_diag_req_v2`: the family and the protocol come first.
    let family = if near.ip().to_canonical().is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    request[HEADER_BYTES] = u8::try_from(family).expect("a small number");
    request[HEADER_BYTES + 1] = u8::try_from(libc::IPPROTO_TCP).expect("a small number");
    // `idiag_states`: match any state.
    request[HEADER_BYTES + 4..HEADER_BYTES + 8].fill(0xff);
    request[HEADER_BYTES + 8..HEADER_BYTES + 44].copy_from_slice(&connection_id(near, far));
    // `idiag_cookie`: match any cookie.
    request[HEADER_BYTES + 48..].fill(0xff);
    request
}

fn read_answer(answer: &[u8], asked: [SocketAddr; 2]) -> io::Result<Option<End>> {
    // Offsets of the fields of `inet_diag_msg`.
    const STATE_AT: usize = HEADER_BYTES + 1;
    const UID_AT: usize = HEADER_BYTES + 64;
    const INODE_AT: usize = HEADER_BYTES + 68;

    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    let word = |at: usize| {
        let bytes = answer.get(at..at + 4).ok_or_else(malformed)?;
        Ok::<_, io::Error>(u32::from_ne_bytes(bytes.try_into().expect("four bytes")))
    };

    let kind = answer.get(4..6).ok_or_else(malformed)?;
    let kind = u16::from_ne_bytes(kind.try_into().expect("two bytes"));
    if kind == NLMSG_ERROR {
        let code = word(HEADER_BYTES)?.cast_signed().wrapping_neg();
        return match code {
            libc::ENOENT => Ok(None),
            code => Err(io::Error::from_raw_os_error(code)),
        };
    }

    if kind != SOCK_DIAG_BY_FAMILY || answer.len() < ANSWER_BYTES {
        return Err(malformed());
    }
    // If there is no such connection, the kernel may return the socket that listens at the address.
    if shown_ends(answer) != Some(asked.map(canonical)) {
        return Ok(None);
    }
    Ok(Some(End {
        state: answer[STATE_AT],
        user: word(UID_AT)?,
        inode: word(INODE_AT)?,
    }))
}

/// Returns the addresses and ports in a reply. An IPv6 socket may have IPv4-mapped addresses.
fn shown_ends(answer: &[u8]) -> Option<[(IpAddr, u16); 2]> {
    let end_at = |port_at: usize, address_at: usize| {
        let port = answer.get(HEADER_BYTES + port_at..)?.first_chunk()?;
        let address = answer.get(HEADER_BYTES + address_at..)?;
        let ip = if i32::from(answer[HEADER_BYTES]) == libc::AF_INET {
            IpAddr::from(*address.first_chunk::<4>()?)
        } else {
            IpAddr::from(*address.first_chunk::<16>()?)
        };
        Some((ip.to_canonical(), u16::from_be_bytes(*port)))
    };
    // The offsets of `idiag_sport` and `idiag_src`, then of `idiag_dport` and `idiag_dst`.
    Some([end_at(4, 8)?, end_at(6, 24)?])
}

fn canonical(address: SocketAddr) -> (IpAddr, u16) {
    (address.ip().to_canonical(), address.port())
}

/// Returns all TCP sockets of the namespace, as `/proc` lists them.
fn read_table() -> io::Result<String> {
    let mut table = std::fs::read_to_string("/proc/thread-self/net/tcp")?;
    // The kernel may lack IPv6.
    table.push_str(&std::fs::read_to_string("/proc/thread-self/net/tcp6").unwrap_or_default());
    Ok(table)
}

fn find(table: &str, near: SocketAddr, far: SocketAddr) -> Option<End> {
    let near = canonical(near);
    let far = canonical(far);
    table.lines().find_map(|line| {
        // The columns: sl, local, remote, state, queues, timer, retransmits, uid, timeout, inode.
        let mut words = line.split_ascii_whitespace().skip(1);
        let ends = [
            printed_address(words.next()?)?,
            printed_address(words.next()?)?,
        ];
        let state = u8::from_str_radix(words.next()?, 16).ok()?;
        let user = words.nth(3)?.parse().ok()?;
        let inode = words.nth(1)?.parse().ok()?;
        (ends == [near, far]).then_some(End { state, inode, user })
    })
}

/// Parses an address such as `0100007F:1A80`, whose words of four bytes are in host byte order.
fn printed_address(text: &str) -> Option<(IpAddr, u16)> {
    let (ip, port) = text.split_once(':')?;
    let mut octets = [0; 16];
    let mut length = 0;
    for (word, octets) in ip.as_bytes().chunks(8).zip(octets.chunks_mut(4)) {
        let word = u32::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()?;
        octets.copy_from_slice(&word.to_ne_bytes());
        length += octets.len();
    }
    let ip = match length {
        4 => IpAddr::from([octets[0], octets[1], octets[2], octets[3]]),
        16 => IpAddr::from(octets).to_canonical(),
        _ => return None,
    };
    Some((ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// A connection to a listener: the client's end, and the accepted one.
    fn pair(listen: &str, dial: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(listen).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect(format!("{dial}:{port}")).unwrap();
        (client, listener.accept().unwrap().0)
    }

    /// Who is at the other end of a connection, on a kernel with `sock_diag`, without, and with one that finds nothing.
    fn told(stream: &TcpStream) -> [Option<u32>; 3] {
        let connection = Connection::of(stream).unwrap();
        let without = owner(&connection, |_, _| Err(io::ErrorKind::Unsupported.into()));
        let blind = owner(&connection, |_, _| Ok(None));
        [owner_of(&connection), without, blind].map(|found| Some(found.unwrap()?.user))
    }

    #[test]
    fn an_open_socket_has_an_owner_whatever_the_family() {
        let us = Some(rustix::process::getuid().as_raw());
        for (listen, dial) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::]:0", "127.0.0.1"),
            ("[::1]:0", "[::1]"),
            ("127.0.0.1:0", "[::ffff:127.0.0.1]"),
        ] {
            let (_client, accepted) = pair(listen, dial);
            assert_eq!(told(&accepted), [us; 3], "{listen}");
        }
    }

    #[test]
    fn a_closed_socket_has_no_owner_even_with_data_in_flight() {
        let (mut client, accepted) = pair("127.0.0.1:0", "127.0.0.1");
        client.write_all(b"POST / HTTP/1.1\r\n\r\n").unwrap();
        drop(client);
        assert_eq!(told(&accepted), [None; 3]);
        // Unread data keeps the closed socket alive.
        let (mut client, accepted) = pair("127.0.0.1:0", "127.0.0.1");
        client.set_nonblocking(true).unwrap();
        while client.write(&[0; 1 << 16]).is_ok() {}
        drop(client);
        assert_eq!(told(&accepted), [None; 3]);
    }

    #[test]
    fn a_socket_that_is_half_closed_or_not_accepted_yet_has_no_owner() {
        let (client, accepted) = pair("127.0.0.1:0", "127.0.0.1");
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(told(&accepted), [None; 3]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert_eq!(told(&client), [None; 3]);
    }

    /// The kernel's answer about an open socket of user 7, and its line in the table.
    fn shown(near: SocketAddr, far: SocketAddr) -> (Vec<u8>, String) {
        let mut answer = vec![0; ANSWER_BYTES];
        answer[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        answer[HEADER_BYTES] = u8::try_from(libc::AF_INET).unwrap();
        answer[HEADER_BYTES + 1] = ESTABLISHED;
        answer[HEADER_BYTES + 4..HEADER_BYTES + 40].copy_from_slice(&connection_id(near, far));
        answer[HEADER_BYTES + 64..]
            .copy_from_slice(&[7_u32.to_ne_bytes(), 9_u32.to_ne_bytes()].concat());
        let [near, far] = [near, far].map(|address| {
            let IpAddr::V4(ip) = address.ip() else {
                unreachable!("the test has none")
            };
            let ip = u32::from_ne_bytes(ip.octets());
            format!("{ip:08X}:{:04X}", address.port())
        });
        (answer, format!("0: {near} {far} 01 0:0 0:0 0 7 0 9 1"))
    }

    #[test]
    fn a_socket_matches_only_if_both_addresses_match() {
        let [near, far] = ["127.0.0.1:1", "127.0.0.2:2"].map(|address| address.parse().unwrap());
        let user = |(answer, line): (Vec<u8>, String)| {
            let ends = [
                read_answer(&answer, [near, far]).unwrap(),
                find(&line, near, far),
            ];
            ends.map(|end| end.map(|end| end.user))
        };
        assert_eq!(user(shown(near, far)), [Some(7); 2]);
        for other in [
            "127.0.0.1:3",
            "127.0.0.3:1",
            "127.0.0.2:3",
            "127.0.0.3:2",
            "0.0.0.0:0",
        ] {
            let other = other.parse().unwrap();
            assert_eq!(user(shown(other, far)), [None; 2], "{other}");
            assert_eq!(user(shown(near, other)), [None; 2], "{other}");
        }
        assert_eq!(user(shown(far, near)), [None; 2]);
    }

    #[test]
    fn a_remote_or_replaced_connection_has_no_owner() {
        let (_client, accepted) = pair("127.0.0.1:0", "127.0.0.1");
        let connection = Connection::of(&accepted).unwrap();
        // A listening socket is not an end of a connection.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for theirs in [
            "192.0.2.1:4000".parse().unwrap(),
            listener.local_addr().unwrap(),
        ] {
            let elsewhere = Connection {
                theirs,
                ..connection
            };
            assert_eq!(owner_of(&elsewhere).unwrap(), None);
        }
        let before = Connection {
            inode: connection.inode + 1,
            ..connection
        };
        assert_eq!(owner_of(&before).unwrap(), None);
    }

    #[test]
    fn malformed_kernel_responses_yield_no_owner() {
        let asked = ["127.0.0.1:1", "127.0.0.1:2"].map(|address| address.parse().unwrap());
        for length in 0..ANSWER_BYTES {
            assert!(read_answer(&vec![0; length], asked).is_err());
        }
        for line in [
            "",
            "0: 0100007F",
            "0: 0100007F:00 zz:1 01",
            "0: 01:1 02:2 01 0 0 0 0 0 0",
        ] {
            assert_eq!(
                find(
                    line,
                    "1.2.3.4:1".parse().unwrap(),
                    "1.2.3.4:2".parse().unwrap()
                ),
                None
            );
        }
    }
}
