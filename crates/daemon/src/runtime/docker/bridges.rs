//! Bridge discovery: reports Docker's bridges to the firewall, which blocks their containers from the daemon's ports.

use std::collections::BTreeSet;
use std::time::Duration;

use host::DOCKER;

use super::client::Docker;
use crate::host::HostHandle;

/// How often the host's bridges are listed.
const PERIOD: Duration = Duration::from_secs(5);

/// Asks the Engine for its bridges whenever a bridge is added to the host or removed, until the daemon stops.
pub(super) async fn report(docker: Docker, host: HostHandle) {
    let mut seen = BTreeSet::new();
    loop {
        let present = present();
        if present != seen
            && let Ok(bridges) = docker.bridges().await
        {
            seen = present;
            let told = host.call(move |host| {
                host.set_runtime_bridges(DOCKER, bridges);
                Ok(())
            });
            if told.await.is_err() {
                return;
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the names of all bridges of this host.
fn present() -> BTreeSet<String> {
    let links = std::fs::read_dir("/sys/class/net").into_iter().flatten();
    let bridges = links
        .flatten()
        .filter(|link| link.path().join("bridge").exists());
    bridges
        .filter_map(|link| link.file_name().into_string().ok())
        .collect()
}
