//! Trials of the kernel features that Weft needs. They run in a network namespace of their own, which ends with them.

use std::io;

use wire::PeerName;
use wire::ethernet::MacAddr;

use crate::datapath::fastdp::{Addressing, Fastdp, FastdpSetup, prepare_tap};
use crate::datapath::tap::{Layer, Tap};
use crate::netlink::{Netlink, VethConfig};

/// A kernel feature that Weft uses, and that failed when it was tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingFeature {
    /// The name of the feature.
    pub feature: &'static str,
    /// Whether Weft cannot run without it.
    pub is_needed: bool,
    /// The error with which the attempt failed.
    pub error: String,
}

/// Tries bridges, veth pairs, TAP devices, nftables and, if asked, the fast datapath, in a temporary network namespace.
/// Returns the features that failed.
pub fn run(with_fastdp: bool) -> io::Result<Vec<MissingFeature>> {
    let trials = move || {
        // SAFETY: only the network namespace of this thread changes, and the thread ends with the trials.
        if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
            return Err(io::Error::last_os_error());
        }

        let mut netlink = Netlink::open().map_err(io::Error::other)?;
        let veth = VethConfig {
            name: "near",
            peer_name: "far",
            peer_netns: None,
            mtu_bytes: 1500,
            gso_max_bytes: None,
        };
        let tap = Tap::create("tap", Layer::Frames);
        let needed = [
            (
                "bridges",
                failure(netlink.create_bridge("bridge", MacAddr([2, 0, 0, 0, 0, 1]))),
            ),
            ("veth pairs", failure(netlink.create_veth(&veth))),
            ("TAP devices", failure(tap.as_ref())),
            (
                "nftables",
                failure(crate::netfilter::nft::load(
                    "table inet trial { chain on { type nat hook postrouting priority 100; masquerade; }; }",
                )),
            ),
        ];

        let fastdp_error = if with_fastdp && tap.is_ok() {
            try_fastdp()
        } else {
            None
        };

        let mut missing = Vec::new();
        for (feature, error) in needed {
            if let Some(error) = error {
                missing.push(MissingFeature {
                    feature,
                    is_needed: true,
                    error,
                });
            }
        }
        if let Some(error) = fastdp_error {
            missing.push(MissingFeature {
                feature: "the fast datapath",
                is_needed: false,
                error,
            });
        }
        Ok(missing)
    };

    let thread = std::thread::Builder::new().spawn(trials)?;
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn try_fastdp() -> Option<String> {
    let setup = FastdpSetup {
        port: "port",
        tap: "tap",
        udp_port: 6784,
        local_peer: PeerName::from_u64(1),
        has_proxy_arp: true,
        copies_dscp: false,
        mac_table_size: None,
        keep_only_range: None,
        addressing: Addressing::default(),
    };
    failure(
        prepare_tap("tap", 1500, crate::network::bridge::GSO_MAX_BYTES)
            .map_err(Into::into)
            .and_then(|()| Fastdp::start(&setup)),
    )
}

fn failure<T, E: ToString>(result: Result<T, E>) -> Option<String> {
    result.err().map(|error| error.to_string())
}
