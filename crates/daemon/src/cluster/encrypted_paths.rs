//! What this host has of the encrypted paths, and tells other Wefts of them (docs/internals/datapath.md).

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use overlay::kind::Kind;
use overlay::offer::{Costs, Offer, whose};
use plane::{Plane, WireguardConfig};

use crate::base::config::{DEFAULT_RUN_DIR, HostOptions, MeshOptions};
use crate::base::store::Store;

/// Name of the record with the costs, and with what they were measured.
pub(crate) const COSTS: &str = "costs";
/// What `wg` can look at, in a run directory that is not the usual one. There may be other daemons then.
const SOCKET_NAME: &str = "weft.wg.sock";

/// What WireGuard is to be like, if there is a passphrase. The kernel's listens on all addresses, and is fed by its programs.
pub(crate) fn wireguard(mesh: &MeshOptions, host: &HostOptions) -> Option<WireguardConfig> {
    mesh.password.as_ref()?;
    let may_be_kernels = host.kernel_wireguard && host.fastdp && mesh.listen.is_none();
    let socket = if host.run_dir == Path::new(DEFAULT_RUN_DIR) {
        plane::usual_socket()
    } else {
        host.run_dir.join(SOCKET_NAME)
    };
    Some(WireguardConfig {
        range: mesh.tunnel_range,
        prefers_kernel: may_be_kernels && linux::wireguard::is_offered(),
        socket: Some(socket),
    })
}

/// Has peers know what this data plane has, if there is a passphrase.
pub(crate) fn offer(config: &mut node::Config, mesh: &MeshOptions, plane: &Plane, store: &Store) {
    if mesh.password.is_none() {
        return;
    }
    let (costs, interface) = (costs(store), plane.wireguard());
    let wireguard = interface.map_or("none", |interface| whose(interface.is_kernel));
    tracing::info!(
        wireguard,
        wireguard_ns = costs.wireguard_ns,
        aes_gcm_ns = costs.aes_gcm_ns,
        secretbox_ns = costs.secretbox_ns,
        "encryption cost per packet"
    );
    let (wish, port) = (mesh.encrypted_path, mesh.port);
    make(
        config,
        Offer {
            wish,
            costs,
            port,
            interface,
        },
    );
}

/// Has peers know this.
pub(crate) fn make(config: &mut node::Config, offer: Offer) {
    // Also without WireGuard: both ends have to count the same list, and the offer says what there is.
    config.tunnels.insert(0, Kind::Wireguard);
    config.offer = Some(offer);
}

/// As they were measured before with this processor and this build, so that a restart changes no choice; else as they are now.
fn costs(store: &Store) -> Costs {
    let conditions = conditions();
    if let Ok(Some((then, [wireguard_ns, aes_gcm_ns, secretbox_ns]))) =
        store.get::<(String, [u32; 3])>(COSTS)
        && then == conditions
    {
        return Costs {
            wireguard_ns,
            aes_gcm_ns,
            secretbox_ns,
        };
    }
    let costs = plane::measure_costs();
    let numbers = [costs.wireguard_ns, costs.aes_gcm_ns, costs.secretbox_ns];
    store.put_eventually(COSTS, &(conditions, numbers));
    costs
}

/// What the first processor is and can do, and which file runs.
fn conditions() -> String {
    const TELLING: [&str; 5] = [
        "model name",
        "flags",
        "CPU implementer",
        "CPU part",
        "Features",
    ];
    let all = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let first = all.lines().take_while(|line| !line.is_empty());
    let telling = first.filter(|line| TELLING.iter().any(|key| line.starts_with(key)));
    let build = std::fs::metadata("/proc/self/exe").map(|file| (file.len(), file.mtime()));
    format!("{:?} {}", build.ok(), String::from_iter(telling))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::scratch::Scratch;

    #[test]
    fn costs_are_remembered_for_this_processor_and_build_only() {
        let directory = Scratch::new("costs");
        let store = Store::open(directory.path()).expect("open");
        for (then, is_believed) in [(conditions(), true), ("others".to_owned(), false)] {
            store.put(COSTS, &(then, [1_u32; 3])).expect("put");
            assert_eq!(costs(&store).wireguard_ns == 1, is_believed);
        }
    }
}
