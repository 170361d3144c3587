//! The canonical form of a host's socket address.

use std::net::SocketAddr;

/// Converts an IPv4-mapped address to IPv4. Any other address is unchanged, so a link-local one keeps its scope id.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip if ip == address.ip() => address,
        ip => SocketAddr::new(ip, address.port()),
    }
}
