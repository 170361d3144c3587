//! What the status page shows: this host's status, and the summaries that other peers have lately given of theirs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use api::v1::overview::Overview;
use api::v1::query::{Query, Summary};
use futures_util::future::join_all;
use wire::PeerName;

use super::model::Status;
use super::responder::Responder;
use crate::base::clock;
use crate::cluster::driver::Stopped;

/// However many pages are open, so many peers are asked in each period, those first that were asked longest ago.
const ASKED_MAX: usize = 16;
const PERIOD: Duration = Duration::from_millis(900);
const TIMEOUT: Duration = Duration::from_millis(500);
/// The most health conditions that are shown for another peer.
const TROUBLES_MAX: usize = 16;

/// The summaries of other peers.
#[derive(Default)]
pub(crate) struct Summaries(Mutex<Known>);

#[derive(Default)]
struct Known {
    due: Option<Instant>,
    /// When each peer was last asked, and its reply.
    peers: BTreeMap<PeerName, (Option<Instant>, Option<Arc<Summary>>)>,
}

impl Summaries {
    /// Asks the peers whose turn it is, builds the overview, and formats it on a blocking thread.
    pub(crate) async fn overview<T: Send + 'static>(
        self: &Arc<Self>,
        peers: &Responder,
        format: fn(Overview) -> T,
    ) -> Result<T, Stopped> {
        let ask = |peer| async move { (peer, peers.ask(peer, Query::Summary, TIMEOUT).await) };
        for (peer, summary) in join_all(self.take_turn().into_iter().map(ask)).await {
            self.with(|known| {
                known
                    .peers
                    .insert(peer, (Some(clock::now()), summary.map(Arc::new)))
            });
        }
        let this = Arc::clone(self);
        peers
            .status
            .full(move |status| format(this.build(status)))
            .await
    }

    fn with<T>(&self, work: impl FnOnce(&mut Known) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn take_turn(&self) -> Vec<PeerName> {
        self.with(|known| {
            let now = clock::now();
            if known.due.is_some_and(|due| now < due) {
                return Vec::new();
            }
            known.due = Some(now + PERIOD);
            let mut all = Vec::from_iter(known.peers.iter().map(|(peer, (at, _))| (*at, *peer)));
            all.sort_unstable();
            all.into_iter()
                .take(ASKED_MAX)
                .map(|(_, peer)| peer)
                .collect()
        })
    }

    fn build(&self, mut status: Status) -> Overview {
        let mesh = &mut status.node.mesh;
        let indexes: BTreeMap<PeerName, usize> =
            mesh.peers.iter().map(|it| it.name).zip(0..).collect();
        let summaries = self.with(|known| {
            let others = indexes.keys().filter(|peer| **peer != mesh.name);
            known.peers = others
                .map(|peer| (*peer, known.peers.remove(peer).unwrap_or_default()))
                .collect();
            Vec::from_iter(
                known
                    .peers
                    .iter()
                    .filter_map(|(peer, (_, it))| Some((*peer, it.clone()?))),
            )
        });
        let pair = |one: PeerName, other: PeerName| {
            let (one, other) = (*indexes.get(&one)?, *indexes.get(&other)?);
            Some((one.min(other), one.max(other)))
        };
        // How many ends call each link established, and its tunnel.
        let mut links: BTreeMap<(usize, usize), (usize, Option<String>)> = BTreeMap::new();
        for peer in &mut mesh.peers {
            for it in std::mem::take(&mut peer.connections) {
                if let Some(pair) = pair(peer.name, it.remote) {
                    links.entry(pair).or_default().0 += usize::from(it.established);
                }
            }
        }
        let theirs = summaries.iter().flat_map(|(peer, it)| {
            it.tunnels
                .iter()
                .filter_map(|(other, kind)| Some((pair(*peer, other.parse().ok()?), kind.as_str())))
        });
        let ours = status
            .connections
            .ordered_links()
            .map(|link| (pair(mesh.name, link.connection.remote), link.tunnel_name()));
        for (pair, kind) in theirs.chain(ours) {
            if let Some(link) = pair.and_then(|pair| links.get_mut(&pair)) {
                link.1 = Some(kind.chars().take(16).collect());
            }
        }
        let hosts = summaries.iter().map(|(peer, it)| {
            (
                peer.to_string(),
                (
                    it.attachments,
                    it.troubles.iter().take(TROUBLES_MAX).cloned().collect(),
                ),
            )
        });
        Overview {
            hosts: hosts.collect(),
            links: links
                .into_iter()
                .map(|((one, other), (ends, kind))| (one, other, ends == 2, kind))
                .collect(),
            status: super::v1::status(&status),
        }
    }
}
