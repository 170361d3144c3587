//! Which tables the firewall has, and whether a chain has rules: one question to the kernel where `nft` would cost a process.

use std::io;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};

use super::socket::split_message;

/// How many rules a chain of a table (`FAMILY NAME`) has in the calling thread's namespace; 0 if there is none of
/// that name. Format: `linux/netfilter/nf_tables.h`, `NFT_MSG_GETCHAIN`.
pub(crate) fn rules_in(table: &str, chain: &str) -> io::Result<u32> {
    let (family, table) = table.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
    let family = FAMILIES.iter().find(|(_, word)| *word == family);
    let (family, _) = *family.ok_or(io::ErrorKind::InvalidInput)?;
    let names = [(CHAIN_TABLE, table), (CHAIN_NAME, chain)];
    read(&receive(&ask(&question(GET_CHAIN, 0, family, &names))?)?)
}

/// All tables of the calling thread's namespace, as `FAMILY NAME`.
pub(crate) fn tables() -> io::Result<Vec<String>> {
    let socket = ask(&question(GET_TABLE, DUMP, 0, &[]))?;
    let mut tables = Vec::new();
    loop {
        let bytes = receive(&socket)?;
        let mut rest = &bytes[..];
        while let Some((_, message)) = split_message(&mut rest) {
            if message[4..6] == DONE.to_ne_bytes() {
                return Ok(tables);
            }
            let name = String::from_utf8_lossy(attribute(message, TABLE_NAME)?);
            let family = FAMILIES
                .iter()
                .find(|(number, _)| Some(number) == message.get(HEADER_BYTES));
            let family = family.map_or("unknown", |(_, word)| word);
            tables.push(format!("{family} {}", name.trim_end_matches('\0')));
        }
    }
}

fn ask(question: &[u8]) -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    let timeout = rustix::net::sockopt::Timeout::Recv;
    rustix::net::sockopt::set_socket_timeout(&socket, timeout, Some(REPLY_TIMEOUT))?;
    socket.send_to(question, &SocketAddr::new(0, 0), 0)?;
    Ok(socket)
}

/// The next datagram of the kernel's.
fn receive(socket: &Socket) -> io::Result<Vec<u8>> {
    loop {
        let (bytes, from) = socket.recv_from_full()?;
        if from.port_number() == 0 {
            return Ok(bytes);
        }
    }
}

fn question(what: u16, flags: u16, family: u8, names: &[(u16, &str)]) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[4..6].copy_from_slice(&(SUBSYSTEM << 8 | what).to_ne_bytes());
    bytes[6..8].copy_from_slice(&(REQUEST | flags).to_ne_bytes());
    bytes.extend([family, 0, 0, 0]);
    for (kind, text) in names {
        let length = ATTRIBUTE_BYTES + text.len() + 1;
        let head = u16::try_from(length).expect("names are short");
        bytes.extend(head.to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(text.as_bytes());
        bytes.resize((bytes.len() + 1).next_multiple_of(4), 0);
    }
    let length = u32::try_from(bytes.len()).expect("names are short");
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes
}

fn read(answer: &[u8]) -> io::Result<u32> {
    match attribute(answer, CHAIN_USE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        value => Ok(u32::from_be_bytes(
            *value?.first_chunk().ok_or(io::ErrorKind::InvalidData)?,
        )),
    }
}

/// The value of one attribute of an answer, or the error that it is.
fn attribute(answer: &[u8], wanted: u16) -> io::Result<&[u8]> {
    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    let kind = answer.get(4..6).ok_or_else(malformed)?;
    let body = answer.get(HEADER_BYTES..).ok_or_else(malformed)?;
    if u16::from_ne_bytes([kind[0], kind[1]]) == ERROR {
        let code = body.first_chunk().ok_or_else(malformed)?;
        return Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(*code)));
    }
    let mut rest = body.get(4..).ok_or_else(malformed)?;
    while let Some(&[a, b, c, d]) = rest.first_chunk() {
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = rest.get(ATTRIBUTE_BYTES..length).ok_or_else(malformed)?;
        if u16::from_ne_bytes([c, d]) == wanted {
            return Ok(value);
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Err(malformed())
}

/// The kernel answers at once; only a broken one keeps us longer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_BYTES: usize = 16;
const ATTRIBUTE_BYTES: usize = 4;
/// `NLM_F_REQUEST`.
const REQUEST: u16 = 1;
/// `NLMSG_ERROR`.
const ERROR: u16 = 2;
/// `NLM_F_DUMP`, and `NLMSG_DONE`, which ends one.
const DUMP: u16 = 0x300;
const DONE: u16 = 3;
/// `NFT_MSG_GETTABLE` and `NFTA_TABLE_NAME`.
const GET_TABLE: u16 = 1;
const TABLE_NAME: u16 = 1;
/// `NFPROTO_…`, as `nft` calls them.
const FAMILIES: [(u8, &str); 6] = [
    (NFPROTO_INET, "inet"),
    (NFPROTO_IPV4, "ip"),
    (3, "arp"),
    (5, "netdev"),
    (7, "bridge"),
    (10, "ip6"),
];
/// `NFNL_SUBSYS_NFTABLES` and its `NFT_MSG_GETCHAIN`.
const SUBSYSTEM: u16 = 10;
const GET_CHAIN: u16 = 4;
const NFPROTO_INET: u8 = 1;
const NFPROTO_IPV4: u8 = 2;
/// `NFTA_CHAIN_TABLE`, `NFTA_CHAIN_NAME`, `NFTA_CHAIN_USE`.
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_USE: u16 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_is_cut_off_is_an_error() {
        let mut answer = vec![0; HEADER_BYTES + 4];
        answer.extend([8, 0, 6, 0, 0, 0, 0, 3]);
        assert_eq!(read(&answer).ok(), Some(3));
        for length in 0..answer.len() {
            assert!(read(&answer[..length]).is_err(), "{length}");
        }
        answer[HEADER_BYTES + 4] = 3;
        assert!(read(&answer).is_err(), "shorter than its head");
    }
}
