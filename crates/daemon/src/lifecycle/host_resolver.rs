//! Makes container names resolve on the host, by keeping the bridge's settings in systemd-resolved (`--dns-on-host`), and those
//! of the networks that are exposed by name.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dns_server::Dns;
use ipam::WaitPolicy;
use platform::store::Store;
use platform::task::{self, Task, Tasks};

use crate::base::config::Config;
use crate::endpoint::{Endpoints, Request, Wanted};
use crate::http::Api;

/// The store key that says whether Weft made the bridge's settings in systemd-resolved. Settings
/// that an operator made are left alone.
const RECORD: &str = "host_resolver";
/// The interval between two checks.
const PERIOD: Duration = Duration::from_secs(30);
/// The first retry delay after a failure. It doubles up to `PERIOD`.
const RETRY_MIN: Duration = Duration::from_millis(250);
/// A failure is reported once the retries are this far apart. At boot, systemd-resolved may start after the daemon.
const REPORT_FROM: Duration = Duration::from_secs(4);

/// Spawns the task that keeps the settings, or removes those of an earlier run.
pub(super) fn start(api: &Api, config: &Config, tasks: &Tasks) -> Task {
    let is_set = config
        .dns
        .as_ref()
        .is_some_and(|options| options.is_on_host);
    let dns = api.dns.clone();
    let endpoints = api.endpoints.clone();
    let store = Arc::clone(&api.store);
    let bridge = api.bridge.clone();
    let mut access = api.access.subscribe();

    tasks.spawn("host resolver", async move {
        loop {
            let has_networks = !access.borrow_and_update().networks.is_empty();
            let is_wanted = is_set || has_networks && linux::system::resolved::is_running();
            let (store, link) = (Arc::clone(&store), bridge.clone());
            task::run_blocking(move || record_or_revert(&store, &link, is_wanted)).await;

            let maintaining = async {
                match &dns {
                    Some(dns) if is_wanted => {
                        maintain(dns, is_set.then_some(&endpoints), &bridge).await
                    }
                    Some(dns) => dns.set_host_resolver_error(None),
                    None => {}
                }
                // systemd-resolved may start after the daemon.
                if has_networks {
                    tokio::time::sleep(PERIOD).await
                } else {
                    std::future::pending().await
                }
            };
            tokio::select! {
                () = maintaining => {}
                _ = access.changed(), if !is_set => {}
            }
        }
    })
}

/// Records whether the settings are wanted, and removes them if they no longer are.
fn record_or_revert(store: &Store, bridge: &str, is_wanted: bool) {
    let was_wanted = store.get(RECORD).ok().flatten() == Some(true);
    if was_wanted == is_wanted {
        return;
    }
    if was_wanted && let Err(error) = linux::system::resolved::revert(bridge) {
        tracing::warn!(%error, "cannot remove the bridge's settings from systemd-resolved");
    }
    store.put_eventually(RECORD, &is_wanted);
}

/// With `endpoints`, it also gives the host an address.
async fn maintain(dns: &Dns, mut endpoints: Option<&Endpoints>, bridge: &str) {
    let mut retry = RETRY_MIN;
    loop {
        // The host is exposed only once, so that a later `weft hide` is not undone.
        let exposed = match endpoints {
            Some(endpoints) => expose(endpoints).await,
            None => Ok(()),
        };
        endpoints.take_if(|_| exposed.is_ok());
        let outcome = match exposed {
            Ok(()) => route_domain(dns, bridge).await,
            failure => failure,
        };

        let Err(error) = outcome else {
            dns.set_host_resolver_error(None);
            retry = RETRY_MIN;
            tokio::time::sleep(PERIOD).await;
            continue;
        };
        if retry >= REPORT_FROM {
            let text = format!("container names do not resolve on this host: {error:#}");
            dns.set_host_resolver_error(Some(text));
        }
        tokio::time::sleep(retry).await;
        retry = (retry * 2).min(PERIOD);
    }
}

/// Gives the host an address in the network unless it has one. systemd-resolved ignores a link without an address.
async fn expose(endpoints: &Endpoints) -> anyhow::Result<()> {
    let (_, addresses) = endpoints.bridge().await?;
    if addresses.is_empty() {
        let request = Request::new(vec![Wanted::In(None)], WaitPolicy::Short);
        let exposed = endpoints.expose(request).await;
        exposed.context("the host got no address in the network")?;
    }
    Ok(())
}

async fn route_domain(dns: &Dns, bridge: &str) -> anyhow::Result<()> {
    let server = server_address(dns).context("the DNS server has no address in the network")?;
    let domain = dns.domain().folded().trim_end_matches('.').to_owned();
    let bridge = bridge.to_owned();
    Ok(
        task::run_blocking(move || linux::system::resolved::route_domain(&bridge, &domain, server))
            .await?,
    )
}

fn server_address(dns: &Dns) -> Option<SocketAddr> {
    let main = dns.address()?;
    let ip = match dns.network_address() {
        Some(ip) => ip,
        None if main.ip().is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        None => dns.is_fixed().then_some(main.ip())?,
    };
    Some(SocketAddr::new(ip, main.port()))
}
