//! Whether a chain of the firewall has rules: one question to the kernel where `nft` would cost a process.

use std::io;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};

/// How many rules a chain of a table (`ip NAME` or `inet NAME`) has in the calling thread's namespace; 0 if there is none of
/// that name. Format: `linux/netfilter/nf_tables.h`, `NFT_MSG_GETCHAIN`.
pub(crate) fn rules_in(table: &str, chain: &str) -> io::Result<u32> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    let timeout = rustix::net::sockopt::Timeout::Recv;
    rustix::net::sockopt::set_socket_timeout(&socket, timeout, Some(REPLY_TIMEOUT))?;
    socket.send_to(&question(table, chain), &SocketAddr::new(0, 0), 0)?;
    loop {
        let (bytes, from) = socket.recv_from_full()?;
        if from.port_number() == 0 {
            return read(&bytes);
        }
    }
}

fn question(table: &str, chain: &str) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[4..6].copy_from_slice(&(SUBSYSTEM << 8 | GET_CHAIN).to_ne_bytes());
    bytes[6..8].copy_from_slice(&REQUEST.to_ne_bytes());
    let (family, table) = match table.strip_prefix("inet ") {
        Some(name) => (NFPROTO_INET, name),
        None => (NFPROTO_IPV4, table.trim_start_matches("ip ")),
    };
    bytes.extend([family, 0, 0, 0]);
    for (kind, text) in [(CHAIN_TABLE, table), (CHAIN_NAME, chain)] {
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
    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    let kind = answer.get(4..6).ok_or_else(malformed)?;
    let body = answer.get(HEADER_BYTES..).ok_or_else(malformed)?;
    if u16::from_ne_bytes([kind[0], kind[1]]) == ERROR {
        let code = body.first_chunk().ok_or_else(malformed)?;
        return match -i32::from_ne_bytes(*code) {
            libc::ENOENT => Ok(0),
            code => Err(io::Error::from_raw_os_error(code)),
        };
    }
    let mut rest = body.get(4..).ok_or_else(malformed)?;
    while let Some(&[a, b, c, d]) = rest.first_chunk() {
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = rest.get(ATTRIBUTE_BYTES..length).ok_or_else(malformed)?;
        if u16::from_ne_bytes([c, d]) == CHAIN_USE {
            let count = value.first_chunk().ok_or_else(malformed)?;
            return Ok(u32::from_be_bytes(*count));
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
