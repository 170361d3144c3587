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
/// The overview of a large network has megabytes. For each so many peers, the page waits one more period between its
/// requests, and each request asks correspondingly more peers.
const PEERS_PER_PERIOD: usize = 250;
const PERIODS_MAX: usize = 4;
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

impl Known {
    fn periods(&self) -> u32 {
        self.peers
            .len()
            .div_ceil(PEERS_PER_PERIOD)
            .clamp(1, PERIODS_MAX) as u32
    }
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
            known.due = Some(now + PERIOD * known.periods());
            let mut all = Vec::from_iter(known.peers.iter().map(|(peer, (at, _))| (*at, *peer)));
            all.sort_unstable();
            all.into_iter()
                .take(ASKED_MAX * known.periods() as usize)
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
            status: without_deprecated(super::v1::status(&status)),
            period_secs: self.with(|known| known.periods()),
        }
    }
}

fn without_deprecated(mut status: api::v1::Status) -> api::v1::Status {
    status
        .connections
        .iter_mut()
        .for_each(|it| it.deprecated = None);
    status.peers.iter_mut().for_each(|it| it.deprecated = None);
    if let Some(ipam) = &mut status.ipam {
        ipam.deprecated = None;
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::responder::summary;
    use crate::status::tests::thousand;

    #[test]
    fn a_large_network_is_polled_less_often_but_its_peers_are_asked_at_the_same_rate() {
        let summaries = Summaries::default();
        assert_eq!(summaries.build(thousand(0)).period_secs, 4);
        assert_eq!(summaries.take_turn().len(), 4 * ASKED_MAX);
    }

    #[test]
    fn a_summary_does_not_grow_with_on_demand_connections() {
        assert_eq!(summary(&thousand(990)).tunnels.len(), 8);
    }
}
