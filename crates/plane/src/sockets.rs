//! The sockets of one UDP port.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::BorrowedFd;

use linux::udp::{UdpError, UdpPair, has_ipv6};

/// The UDP sockets of each family we have.
pub(crate) struct Sockets {
    pub(crate) v4: Option<UdpPair>,
    pub(crate) v6: Option<UdpPair>,
}

impl Sockets {
    /// On one address or on all, for so many threads that receive.
    pub(crate) fn bind(
        listen: Option<IpAddr>,
        port: u16,
        threads: usize,
    ) -> Result<Self, UdpError> {
        let at = |ip| UdpPair::bind(SocketAddr::new(ip, port), threads);
        Ok(match listen {
            Some(ip @ IpAddr::V4(_)) => Self {
                v4: Some(at(ip)?),
                v6: None,
            },
            Some(ip @ IpAddr::V6(_)) => Self {
                v4: None,
                v6: Some(at(ip)?),
            },
            None => {
                let v4 = at(Ipv4Addr::UNSPECIFIED.into())?;
                let v6 = has_ipv6()
                    .then(|| at(Ipv6Addr::UNSPECIFIED.into()))
                    .transpose();
                let v6 = v6.unwrap_or_else(|error| {
                    tracing::warn!(%error, "no tunnels over IPv6");
                    None
                });
                Self { v4: Some(v4), v6 }
            }
        })
    }

    /// Those of a queue's thread that receive: IPv4, then IPv6.
    pub(crate) fn receivers(&self, queue: usize) -> [Option<BorrowedFd<'_>>; 2] {
        [&self.v4, &self.v6].map(|pair| pair.as_ref()?.receiver(queue))
    }

    /// The pair of an address's family.
    pub(crate) const fn towards(&self, to: SocketAddr) -> Option<&UdpPair> {
        if to.is_ipv4() {
            self.v4.as_ref()
        } else {
            self.v6.as_ref()
        }
    }
}
