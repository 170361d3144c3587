//! What two daemons must have in common for one to go on with the links and devices of the other, and how the first parcel
//! begins.

use anyhow::{Context, ensure};
use linux::inherited;
use linux::parcel::{Contents, Parcel};
use overlay::offer::Offer;
use socket2::Socket;
use wire::PeerName;

use super::reloadable::restart_only;
use crate::base::config::{Config, ProxyOptions, ProxyTls};
use crate::base::store::Lock;

/// The format of parcels that we write, and those that we read. A release reads a new one before the next release writes it.
const FORMAT: u32 = 1;
/// The same layout, from a daemon whose proxy follows Docker's use of TLS on a TCP port. Release 0.1.0 does not read it, and
/// must not: with the same arguments it would serve that port to anybody.
const FORMAT_WITH_ENGINE_TLS: u32 = 2;
const FORMATS_READ: [u32; 2] = [FORMAT, FORMAT_WITH_ENGINE_TLS];
const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// What is said of a parcel that is not what its format says.
pub(crate) const UNREADABLE: &str = "cannot read the state that the running daemon handed over";

/// Of one configuration. Never printed: the passphrase could be guessed by it.
pub(crate) struct RestartOnlySettings {
    format: u32,
    /// The settings that only a restart changes, by their flags.
    fixed: Vec<(String, String)>,
    name: Option<PeerName>,
    peers: Vec<String>,
}

/// What a successor learns first.
pub(crate) struct Opening {
    /// The peer that both are.
    pub(crate) name: PeerName,
    /// What its neighbours were told, and go by.
    pub(crate) offer: Option<Offer>,
    pub(crate) lock: Lock,
    /// Those that the other one was configured with.
    pub(crate) peers: Vec<String>,
}

impl RestartOnlySettings {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            format: format_for(config.proxy.as_ref()),
            fixed: restart_only(config),
            name: config.mesh.name,
            peers: config.mesh.peers.clone(),
        }
    }

    /// Begins the first parcel.
    pub(super) fn propose<'d>(
        &self,
        name: PeerName,
        offer: Option<Offer>,
        lock: &'d Lock,
        served: &'d [Socket],
        parcel: &mut Parcel<'d>,
    ) {
        parcel
            .record
            .put(&(self.format, RELEASE.to_owned()))
            .put(&self.fixed)
            .put(&(name, Vec::from_iter(offer.as_ref().map(Offer::word))))
            .put(&self.peers);
        parcel.enclose(lock);
        inherited::hand_over(served, parcel);
    }

    /// Reads that, as the daemon of these terms. An error names all that differs.
    pub(crate) fn accept(&self, contents: &mut Contents<'_>) -> anyhow::Result<Opening> {
        let (format, release): (u32, String) = contents.record.take().context(UNREADABLE)?;
        ensure!(
            FORMATS_READ.contains(&format),
            "weft {RELEASE} cannot take over from weft {release} (format {format}): upgrade one release at a time, or restart"
        );
        let (theirs, opening) = read(contents).context(UNREADABLE)?;
        let differs = |(flag, ours): &&(String, String)| {
            theirs.iter().any(|(of, value)| of == flag && value != ours)
        };
        let mut changed: Vec<&str> = self
            .fixed
            .iter()
            .filter(differs)
            .map(|(flag, _)| &**flag)
            .collect();
        changed.extend(
            self.name
                .filter(|name| *name != opening.name)
                .map(|_| "name"),
        );
        ensure!(
            changed.is_empty(),
            "a restart is required to change {}",
            changed.join(", ")
        );
        Ok(opening)
    }
}

fn format_for(proxy: Option<&ProxyOptions>) -> u32 {
    if proxy.is_some_and(|proxy| proxy.tls == ProxyTls::LikeEngine && proxy.has_tcp_port()) {
        FORMAT_WITH_ENGINE_TLS
    } else {
        FORMAT
    }
}

fn read(contents: &mut Contents<'_>) -> Option<(Vec<(String, String)>, Opening)> {
    let fixed = contents.record.take()?;
    let (name, words): (_, Vec<String>) = contents.record.take()?;
    let offer = Offer::of_words(&words);
    let opening = Opening {
        name,
        offer,
        peers: contents.record.take()?,
        lock: contents.descriptor()?,
    };
    inherited::borrow(contents).filter(|()| offer.is_some() || words.is_empty())?;
    Some((fixed, opening))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_0_1_0_can_take_over_unless_it_would_open_the_proxy() {
        let format = |address: &str, tls| {
            format_for(Some(&ProxyOptions {
                listen: vec![address.to_owned()],
                tls,
                names: None,
                gives_unasked: true,
                multicast_route: true,
                rewrite_hosts: true,
                rewrite_inspect: false,
                wait_secs: None,
            }))
        };
        assert_eq!(format_for(None), 1);
        assert_eq!(format("/run/weave.sock", ProxyTls::LikeEngine), 1);
        assert_eq!(format("0.0.0.0:12375", ProxyTls::Off), 1);
        assert_eq!(format("0.0.0.0:12375", ProxyTls::LikeEngine), 2);
    }
}
