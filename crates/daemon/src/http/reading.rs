//! What `GET` requests read: the node's published state and the counters of the data plane.
//!
//! Formatting thousands of peers takes a while, so it is done on threads of its own, few at a time: the
//! two that drive the node and answer requests go on meanwhile. Templates, which others write, have a line of
//! their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::report::Report;
use axum::body::Bytes;
use names::NamesSnapshot;
use plane::Plane;
use report::metrics::Counts;
use report::template::{ExecError, ParseError, Template};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::unsent::unsent;
use crate::dns::Dns;
use crate::docker::Offer;
use crate::driver::{Handle, Stopped};
use crate::host::HostHandle;
use crate::snapshot::{self, Facts, LearnedMac};
use crate::{clock, process, task};

/// Texts made at once. With a single one a long template would hold up the shortest status.
const READERS_MAX: usize = 2;
/// Templates that wait or are rendered; more are refused. Each costs its text and its connection.
const TEMPLATES_MAX: usize = 64;
/// Texts by templates that clients have not taken yet, 1 MiB each at most.
const UNSENT_MAX: usize = 4;
/// How long one template may take. Its work is bounded to much less, on a machine that has time.
const TEMPLATE_TIME_MAX: Duration = Duration::from_secs(5);

/// What there is for containers beside the network itself, as far as it is on.
#[derive(Default)]
pub struct Services {
    /// Names.
    pub dns: Option<Dns>,
    /// Where Docker clients find the proxy.
    pub proxy: Option<Vec<String>>,
    /// What engines are offered.
    pub plugin: Option<Arc<Offer>>,
}

/// All there is to read.
pub(super) struct Reading {
    driver: Handle,
    host: HostHandle,
    plane: Arc<Plane>,
    /// What is for containers.
    pub(super) services: Services,
    /// Set when start-up is complete.
    pub(super) ready: AtomicBool,
    /// Version of this program.
    version: String,
    /// Mesh port.
    port: u16,
    /// Whose turn it is to make a text.
    turns: Arc<Semaphore>,
    /// Who else may wait for a template.
    line: Semaphore,
    /// Room for texts that are not sent yet.
    unsent: Arc<Semaphore>,
    /// Whose turn it is to render a template.
    template_turn: Arc<Semaphore>,
}

/// Why there is no text by a template.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRendered {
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

impl Reading {
    /// Of a daemon that is not ready yet.
    pub(super) fn new(
        driver: Handle,
        host: HostHandle,
        plane: Arc<Plane>,
        services: Services,
        port: u16,
    ) -> Arc<Self> {
        Arc::new(Self {
            driver,
            host,
            plane,
            services,
            ready: AtomicBool::new(false),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            port,
            turns: Arc::new(Semaphore::new(READERS_MAX)),
            line: Semaphore::new(TEMPLATES_MAX),
            unsent: Arc::new(Semaphore::new(UNSENT_MAX)),
            template_turn: Arc::new(Semaphore::new(1)),
        })
    }

    /// What is made of the report as of now.
    pub(super) async fn report<T: Send + 'static>(
        self: &Arc<Self>,
        make: impl FnOnce(Report) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let turn = permit(&self.turns).await;
        self.report_in(turn, make).await
    }

    /// The text a template makes of the report as of now.
    pub(super) async fn rendered(self: &Arc<Self>, template: String) -> Result<Bytes, NotRendered> {
        let _place = self.line.try_acquire().map_err(|_| NotRendered::Busy)?;
        let room = permit(&self.unsent).await;
        let turn = permit(&self.template_turn).await;
        let render = move |report| {
            let end = clock::now() + TEMPLATE_TIME_MAX;
            let template = Template::parse(&template)?;
            Ok::<_, NotRendered>(template.render(report, &|| clock::now() < end)?)
        };
        let text = self.report_in(turn, render).await??;
        Ok(unsent(text, room))
    }

    /// What is made of the names all peers share; `None` where there are none.
    pub(super) async fn names<T: Send + 'static>(
        &self,
        make: impl FnOnce(&NamesSnapshot) -> T + Send + 'static,
    ) -> Result<Option<T>, Stopped> {
        names_in_turn(&self.driver, &self.turns, make).await
    }

    async fn report_in<T: Send + 'static>(
        self: &Arc<Self>,
        turn: OwnedSemaphorePermit,
        make: impl FnOnce(Report) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let snapshot = self.driver.snapshot().await?;
        let reading = Arc::clone(self);
        let made = aside(turn, move || {
            let status = snapshot.status(clock::now());
            // What it shares with the node is not kept while the text is made.
            drop(snapshot);
            make(snapshot::report(&status, &reading.facts()))
        });
        Ok(made.await)
    }

    /// What is made of the counts as of now.
    pub(super) async fn counts<T: Send + 'static>(
        self: &Arc<Self>,
        make: impl FnOnce(&Counts) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let turn = permit(&self.turns).await;
        let counts = self.driver.counts().await?;
        let reading = Arc::clone(self);
        let made = aside(turn, move || {
            let dns = reading.services.dns.as_ref();
            let traffic = reading.plane.traffic().into_iter();
            make(&Counts {
                version: reading.version.clone(),
                state_commits: reading.driver.commits(),
                datapath: reading.plane.counters(),
                traffic: traffic
                    .map(|of| (of.peer.to_string(), of.counters))
                    .collect(),
                flows: reading.plane.kernel_macs(),
                process: process::read(),
                questions: dns.map(Dns::questions).unwrap_or_default(),
                ..snapshot::counts(&counts)
            })
        });
        Ok(made.await)
    }

    fn facts(&self) -> Facts {
        let Services { dns, proxy, plugin } = &self.services;
        let macs = self.plane.macs(clock::now()).into_iter();
        let mut troubles = self.host.troubles();
        troubles.extend(self.plane.troubles());
        troubles.extend(dns.iter().flat_map(Dns::troubles));
        let traffic = self.plane.traffic().into_iter();
        Facts {
            version: self.version.clone(),
            ready: self.ready.load(Ordering::Acquire),
            port: self.port,
            interface: self.plane.interface(),
            capture_stats: self.plane.counters(),
            traffic: traffic.map(|of| (of.link, of.counters)).collect(),
            macs: macs
                .map(|(mac, owner, age)| LearnedMac { mac, owner, age })
                .collect(),
            state_commits: self.driver.commits(),
            troubles,
            name_service: dns.as_ref().map(Dns::shown_to_reports).unwrap_or_default(),
            unix_time: clock::unix_time(),
            proxy: proxy.clone(),
            plugin: plugin.as_ref().map(|plugin| plugin.shown()),
        }
    }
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
    use crate::driver::fake;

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
