//! Logs and counts the packets that the rules drop.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use linux::netlink::packet_log::PacketLog;
use policy::Direction;
use policy::blocked::{Blocked, LOG_GROUP, PACKET_BYTES};

use super::Policies;
use crate::base::log::{self, Cause};
use crate::base::readiness::Readiness;
use crate::base::sync::locked;

/// The interval between attempts to listen, while another program does.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Policies {
    pub(super) async fn report_blocked(self: Arc<Self>) {
        let mut is_first = true;
        loop {
            let Err(error) = self.listen().await;
            if std::mem::take(&mut is_first) {
                tracing::warn!(%error, "blocked connections are not logged while netfilter log group {LOG_GROUP} is unavailable");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn listen(&self) -> io::Result<std::convert::Infallible> {
        let mut log = PacketLog::open(LOG_GROUP, PACKET_BYTES)?;
        let readiness = Readiness::of(log.as_fd().try_clone_to_owned()?)?;
        loop {
            match log.read(|prefix, packet| self.report(prefix, packet)) {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => readiness.wait().await?,
                Err(error) => return Err(error),
            }
        }
    }

    fn report(&self, prefix: &str, packet: &[u8]) {
        let Some(blocked) = Blocked::parse(prefix, packet) else {
            return;
        };
        locked(&self.blocked).count(&blocked);
        let line = blocked.describe(self.view().pods.values());
        match blocked {
            Blocked::Connection {
                direction,
                from,
                to,
                ..
            } => {
                let peer = if direction == Direction::Ingress {
                    from
                } else {
                    to
                };
                if let Some(address) = self.settings.families.allocation_of(peer.ip()) {
                    self.notice(address);
                }
                log::because_of(Cause::Remote(from.ip(), None), || tracing::warn!("{line}"));
            }
            Blocked::Frame(_) => {
                log::because_of(Cause::Remote(Ipv4Addr::UNSPECIFIED.into(), None), || {
                    tracing::warn!("{line}")
                });
            }
        }
    }
}
