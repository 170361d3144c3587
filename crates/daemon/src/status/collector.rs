//! What `GET` requests read: the node's published state and the counters of the data plane.
//!
//! Formatting thousands of peers takes a while, so it is done on threads of its own, few at a time: the
//! two that drive the node and answer requests go on meanwhile. Templates, which others write, have a line of
//! their own.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use api::report::Report;
use axum::body::Bytes;
use names::NamesSnapshot;
use node::NodeStatus;
use plane::{Plane, Traffic};
use report::metrics::Counts;
use report::metrics::ledger::{Carried, Counters, Ledger};
use report::template::{ExecError, ParseError, Template};
use report::troubles::Kind;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::clock;
use crate::base::config::Config;
use crate::base::passphrase::stray_characters;
use crate::base::task;
use crate::cluster::driver::{Handle, Stopped};
use crate::dns::Dns;
use crate::host::HostHandle;
use crate::http::response_budget::budgeted;
use crate::runtime::docker::client::Offer;
use crate::runtime::docker::proxy_access::TcpPorts;
use crate::status::process;
use crate::status::report::{self as snapshot, Facts, LearnedMac};
use crate::status::troubles::{self, Found, Known};

/// Texts made at once. With a single one a long template would hold up the shortest status.
const READERS_MAX: usize = 2;
/// Templates that wait or are rendered; more are refused. Each costs its text and its connection.
const TEMPLATES_MAX: usize = 64;
/// Texts by templates that clients have not taken yet, 1 MiB each at most.
const UNSENT_MAX: usize = 4;
/// How long one template may take. Its work is bounded to much less, on a machine that has time.
const TEMPLATE_TIME_MAX: Duration = Duration::from_secs(5);
/// Between two looks for troubles.
const WATCH_PERIOD: Duration = Duration::from_secs(10);

/// What there is for containers beside the network itself, as far as it is on.
#[derive(Default)]
pub struct Services {
    /// Names.
    pub dns: Option<Dns>,
    /// Where Docker clients find the proxy.
    pub proxy: Option<Vec<String>>,
    /// Those of them that are TCP ports.
    pub proxy_ports: Option<TcpPorts>,
    /// What engines are offered.
    pub plugin: Option<Arc<Offer>>,
}

/// What is so of a daemon from its start to its end.
pub struct DaemonInfo {
    /// TCP port of the mesh.
    port: u16,
    state_dir: PathBuf,
    /// Largest packet of containers, bytes.
    mtu_bytes: u32,
    /// What is suspicious about the passphrase.
    stray_characters: Vec<String>,
    settings: BTreeMap<String, String>,
}

impl DaemonInfo {
    /// Of a daemon with these options, whose bridge takes packets of `mtu_bytes`.
    pub fn new(config: &Config, mtu_bytes: usize) -> Self {
        let Config { mesh, host, .. } = config;
        Self {
            settings: config.settings(),
            port: mesh.port,
            state_dir: host.state_dir.clone(),
            mtu_bytes: mtu_bytes.try_into().unwrap_or(host.mtu_bytes),
            stray_characters: mesh.password.iter().flat_map(stray_characters).collect(),
        }
    }
}

/// All there is to read.
pub(crate) struct Collector {
    driver: Handle,
    host: HostHandle,
    /// The data plane.
    pub(crate) plane: Arc<Plane>,
    /// What is for containers.
    pub(crate) services: Services,
    /// Set when start-up is complete.
    pub(crate) ready: AtomicBool,
    /// Version of this program.
    version: String,
    info: DaemonInfo,
    /// Why the last write to the state failed.
    store_failure: tokio::sync::watch::Receiver<Option<String>>,
    started: Instant,
    /// What was wrong at the last look.
    troubles: Known,
    /// Whose turn it is to make a text.
    turns: Arc<Semaphore>,
    /// Who else may wait for a template.
    line: Semaphore,
    /// Room for texts that are not sent yet.
    unsent: Arc<Semaphore>,
    /// Whose turn it is to render a template.
    template_turn: Arc<Semaphore>,
    /// What metrics have told of each peer.
    ledger: Mutex<Ledger>,
}

/// Why there is no text by a template.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRendered {
    /// Too many wait already.
    #[error("too many templates are waiting to be rendered, try again later")]
    Busy,
    /// It is none.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// It does not fit the report, or does too much.
    #[error("error during template execution: {0}")]
    Exec(#[from] ExecError),
    /// The node is gone.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl Collector {
    /// Of a daemon that is not ready yet.
    pub(crate) fn new(
        driver: Handle,
        host: HostHandle,
        plane: Arc<Plane>,
        services: Services,
        info: DaemonInfo,
        store_failure: tokio::sync::watch::Receiver<Option<String>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            driver,
            host,
            plane,
            services,
            ready: AtomicBool::new(false),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            info,
            store_failure,
            started: clock::now(),
            troubles: Known::default(),
            turns: Arc::new(Semaphore::new(READERS_MAX)),
            line: Semaphore::new(TEMPLATES_MAX),
            unsent: Arc::new(Semaphore::new(UNSENT_MAX)),
            template_turn: Arc::new(Semaphore::new(1)),
            ledger: Mutex::default(),
        })
    }

    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        self.info.settings.clone()
    }

    /// What is made of the report as of now.
    pub(crate) async fn report<T: Send + 'static>(
        self: &Arc<Self>,
        make: impl FnOnce(&NodeStatus, Report) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let turn = permit(&self.turns).await;
        self.report_in(turn, make).await
    }

    /// Looks for troubles now and then, so that log and metrics have them though nobody asks for the status.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            let at = clock::now();
            let Ok(snapshot) = self.driver.snapshot().await else {
                return;
            };
            let reading = Arc::clone(&self);
            task::aside(move || {
                let status = snapshot.own_status(clock::now());
                let found = troubles::all(&status, reading.troubles_outside());
                reading.troubles.note(&found, at);
            })
            .await;
            tokio::time::sleep(WATCH_PERIOD).await;
        }
    }

    /// The text a template makes of the report as of now.
    pub(crate) async fn rendered(self: &Arc<Self>, template: String) -> Result<Bytes, NotRendered> {
        let _place = self.line.try_acquire().map_err(|_| NotRendered::Busy)?;
        let room = permit(&self.unsent).await;
        let turn = permit(&self.template_turn).await;
        let render = move |_: &NodeStatus, report| {
            let end = clock::now() + TEMPLATE_TIME_MAX;
            let template = Template::parse(&template)?;
            Ok::<_, NotRendered>(template.render(report, &|| clock::now() < end)?)
        };
        let text = self.report_in(turn, render).await??;
        Ok(budgeted(text, room))
    }

    /// What is made of the names all peers share; `None` where there are none.
    pub(crate) async fn names<T: Send + 'static>(
        &self,
        make: impl FnOnce(&NamesSnapshot) -> T + Send + 'static,
    ) -> Result<Option<T>, Stopped> {
        names_in_turn(&self.driver, &self.turns, make).await
    }

    async fn report_in<T: Send + 'static>(
        self: &Arc<Self>,
        turn: OwnedSemaphorePermit,
        make: impl FnOnce(&NodeStatus, Report) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let at = clock::now();
        let snapshot = self.driver.snapshot().await?;
        let reading = Arc::clone(self);
        let made = aside(turn, move || {
            let status = snapshot.status(clock::now());
            // What it shares with the node is not kept while the text is made.
            drop(snapshot);
            let report = snapshot::report(&status, &reading.facts());
            reading.troubles.note(&report.troubles, at);
            make(&status, report)
        });
        Ok(made.await)
    }

    /// What is made of the counts as of now.
    pub(crate) async fn counts<T: Send + 'static>(
        self: &Arc<Self>,
        make: impl FnOnce(&Counts) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let turn = permit(&self.turns).await;
        let counts = self.driver.counts().await?;
        let reading = Arc::clone(self);
        let made = aside(turn, move || {
            let dns = reading.services.dns.as_ref();
            make(&Counts {
                version: reading.version.clone(),
                state_commits: reading.driver.commits(),
                datapath: reading.plane.counters(),
                traffic: reading.accounts(),
                flows: reading.plane.kernel_macs(),
                process: process::read(),
                troubles: reading.troubles.get(),
                questions: dns.map(Dns::questions).unwrap_or_default(),
                ..snapshot::counts(&counts)
            })
        });
        Ok(made.await)
    }

    /// What is wrong that the node does not know of.
    fn troubles_outside(&self) -> Vec<Found> {
        let mut found = self.host.troubles();
        let hindrances = self.plane.troubles().into_iter();
        found.extend(hindrances.map(|what| (Kind::FastdpHindered, what)));
        found.extend(self.services.dns.iter().flat_map(Dns::troubles));
        found.extend(
            self.services
                .proxy_ports
                .iter()
                .filter_map(TcpPorts::trouble),
        );
        let stray = self.info.stray_characters.iter();
        found.extend(stray.map(|what| (Kind::PassphraseSuspect, format!("the passphrase {what}"))));
        let failure = self.store_failure.borrow().clone();
        let failure = failure.map(|what| (Kind::StateNotWritable, what));
        found.extend(troubles::of_state(&self.info.state_dir).or(failure));
        found
    }

    fn host_facts(&self) -> api::report::Host {
        let port = self.info.port;
        let next = self.plane.has_fastdp().then(|| port.saturating_add(1));
        let last = self
            .plane
            .wireguard()
            .map(|_| overlay::wireguard::port(port));
        let log = std::fs::read_link("/proc/self/fd/2").ok();
        let log = log.filter(|path| path.is_file());
        api::report::Host {
            mtu_bytes: self.info.mtu_bytes,
            udp_ports: [port].into_iter().chain(next).chain(last).collect(),
            uptime_secs: (clock::now() - self.started).as_secs(),
            attachments: self.host.plugged().borrow().len(),
            log_path: log.map(|path| path.display().to_string()),
        }
    }

    /// What went to and came from each peer so far.
    fn accounts(&self) -> BTreeMap<String, Counters> {
        // Taken first, so that nobody books older counts after newer ones.
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        let traffic = self.plane.traffic(clock::now());
        ledger.book(traffic.into_iter().map(carried).collect())
    }

    fn facts(&self) -> Facts {
        let Services {
            dns, proxy, plugin, ..
        } = &self.services;
        let macs = self.plane.macs(clock::now()).into_iter();
        let traffic = self.plane.traffic(clock::now());
        let silences = traffic.iter().filter_map(|of| Some((of.link, of.silence?)));
        Facts {
            version: self.version.clone(),
            ready: self.ready.load(Ordering::Acquire),
            port: self.info.port,
            interface: self.plane.interface(),
            capture_stats: self.plane.counters(),
            silences: silences.collect(),
            sessions: self.plane.sessions(),
            traffic: traffic
                .into_iter()
                .map(|of| (of.link, of.counters))
                .collect(),
            macs: macs
                .map(|(mac, owner, age)| LearnedMac { mac, owner, age })
                .collect(),
            state_commits: self.driver.commits(),
            troubles: self.troubles_outside(),
            host: Some(self.host_facts()),
            name_service: dns.as_ref().map(Dns::shown_to_reports).unwrap_or_default(),
            unix_time: clock::unix_time(),
            now: Some(clock::now()),
            proxy: proxy.clone(),
            plugin: plugin.as_ref().map(|plugin| plugin.shown()),
        }
    }
}

fn carried(traffic: Traffic) -> Carried {
    let mut carried = Carried {
        peer: traffic.peer.to_string(),
        link: traffic.link.number(),
        by_threads: traffic.counters,
        by_kernel: Counters::new(),
    };
    for (name, count) in traffic.by_kernel {
        carried.by_kernel.insert(name.to_owned(), count);
        if let Some(sum) = carried.by_threads.get_mut(name) {
            *sum -= count;
        }
    }
    carried
}

async fn names_in_turn<T: Send + 'static>(
    driver: &Handle,
    turns: &Arc<Semaphore>,
    make: impl FnOnce(&NamesSnapshot) -> T + Send + 'static,
) -> Result<Option<T>, Stopped> {
    let turn = permit(turns).await;
    let snapshot = driver.snapshot().await?;
    Ok(aside(turn, move || snapshot.names().map(make)).await)
}

async fn permit(of: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = Arc::clone(of).acquire_owned().await;
    permit.expect("it is never closed")
}

/// Does some work where it holds up nobody. Its turn ends with it, also if nobody waits any more.
async fn aside<T: Send + 'static>(
    turn: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let work = move || {
        let _turn = turn;
        work()
    };
    task::aside(work).await
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::cluster::driver::fake;

    #[tokio::test]
    async fn a_list_of_names_is_made_in_its_turn_and_holds_up_no_request() {
        let turns = Arc::new(Semaphore::new(1));
        let free = Arc::clone(&turns);
        let make = move |_: &NamesSnapshot| (free.available_permits(), thread::current().id());
        let made = names_in_turn(&fake::alone(true), &turns, make).await;
        let (free, thread) = made.expect("it runs").expect("it has names");
        assert_eq!(free, 0);
        assert_ne!(thread, thread::current().id());
    }
}
