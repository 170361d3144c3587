//! Keeps the ledgers of hosts in step, and answers other hosts' questions. Hosts without a guarded project send nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::v1::compose::{DataCopy, HostParts, Question};
use api::v1::query::Query;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, to_value};
use wire::PeerName;

use super::ledger::Standing;
use super::{Guard, now};

/// How long a host has to answer.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How many hosts are asked at once, and how many are answered.
const CONCURRENT_MAX: usize = 64;
const ANSWERS_MAX: usize = 8;
/// The longest and the shortest interval between two rounds.
const PERIOD: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(250);
/// How many peers without a part of their own remember this host's parts.
const WITNESSES_MAX: usize = 32;
/// How often a peer is asked that does not answer, as Weave Net does not.
const ATTEMPTS_MAX: u8 = 4;

/// What remains to be done with a reachable peer.
#[derive(Clone, Copy, Default)]
struct Contact {
    has_own_parts: bool,
    is_known: bool,
    attempts: u8,
}

impl Guard {
    /// Tells other hosts of this one's parts and learns theirs, until the node stops.
    pub(crate) async fn keep_in_step(self: Arc<Self>) {
        let mut peer_changes = self.peers.changes();
        let mut contacts = BTreeMap::<PeerName, Contact>::new();
        let mut told = HostParts::default();

        while let Ok(reachable) = self.peers.reachable().await {
            self.check_places().await;
            let reachable = BTreeSet::from_iter(reachable.into_iter().map(|(peer, _)| peer));
            let (own, with_parts) = self.change(|ledger| {
                ledger
                    .set_reachable(|name| name.parse().is_ok_and(|peer| reachable.contains(&peer)));
                ledger.settle_ties(now());
                ledger.retire_replaced();
                let names = ledger.others().filter_map(|host| host.name.parse().ok());
                (ledger.own_parts(), BTreeSet::<PeerName>::from_iter(names))
            });

            let has_news = !own.parts.is_empty() || !told.parts.is_empty();
            let following = reachable.range(self.us..).chain(reachable.range(..self.us));
            let witnesses = following.take(if has_news { WITNESSES_MAX } else { 0 });
            let announcers = std::mem::take(&mut *self.announcers.lock());
            contacts.retain(|peer, _| reachable.contains(peer));
            for peer in witnesses.chain(reachable.intersection(&with_parts)) {
                contacts.entry(*peer).or_default();
            }
            if own != told {
                contacts
                    .values_mut()
                    .for_each(|contact| *contact = Contact::default());
                told = own;
            }
            for peer in announcers {
                let has_own_parts = contacts.get(&peer).is_none_or(|known| known.has_own_parts);
                let contact = Contact {
                    has_own_parts,
                    ..Contact::default()
                };
                contacts.insert(peer, contact);
            }

            if self.ask_contacts(&mut contacts).await {
                self.round_wanted.notify_one();
            }
            let is_idle = contacts.is_empty() && told.parts.is_empty() && with_parts.is_empty();
            tokio::select! {
                () = self.round_wanted.notified() => {}
                () = tokio::time::sleep(PERIOD), if !is_idle => {}
                _ = peer_changes.changed(), if !is_idle => {}
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Exchanges parts with the peers with which that is due. Returns whether there were any.
    async fn ask_contacts(&self, contacts: &mut BTreeMap<PeerName, Contact>) -> bool {
        let mut due = Vec::new();
        for (peer, contact) in &mut *contacts {
            if !(contact.has_own_parts && contact.is_known) && contact.attempts < ATTEMPTS_MAX {
                contact.attempts += 1;
                let has_changed = !contact.has_own_parts;
                due.push((*peer, Query::Compose(Question::Parts { has_changed })));
            }
        }

        let is_due = !due.is_empty();
        let mut replies = self.ask_each::<Option<HostParts>>(due);
        while let Some((peer, reply)) = replies.next().await {
            if let (Some(host), Some(contact)) = (reply, contacts.get_mut(&peer)) {
                (contact.has_own_parts, contact.is_known) = (true, true);
                self.hear(peer, host.unwrap_or_default(), None);
            }
        }
        is_due
    }

    fn hear(&self, peer: PeerName, host: HostParts, only: Option<&str>) {
        let host = HostParts {
            name: peer.to_string(),
            is_absent: false,
            ..host
        };
        self.change(|ledger| ledger.hear(host, only, now()));
    }

    /// Sends each peer its query, and yields the replies as they come.
    pub(super) fn ask_each<R: DeserializeOwned + Send + 'static>(
        &self,
        queries: Vec<(PeerName, Query)>,
    ) -> futures_util::stream::BoxStream<'_, (PeerName, Option<R>)> {
        let ask =
            move |(peer, query)| async move { (peer, self.peers.ask(peer, query, TIMEOUT).await) };
        let requests = Vec::from_iter(queries.into_iter().map(ask));
        let requests = futures_util::stream::iter(requests);
        requests.buffer_unordered(CONCURRENT_MAX).boxed()
    }

    /// Sends all reachable peers one query, and returns the replies of those that have something to say.
    pub(super) async fn ask_all<R: DeserializeOwned + Send + 'static>(
        &self,
        query: Query,
    ) -> Vec<(PeerName, String, R)> {
        let peers = BTreeMap::from_iter(self.peers.reachable().await.unwrap_or_default());
        let queries = Vec::from_iter(peers.keys().map(|peer| (*peer, query.clone())));
        let replies: Vec<(PeerName, Option<Option<R>>)> = self.ask_each(queries).collect().await;
        let answered = |(peer, reply): (PeerName, Option<Option<R>>)| {
            Some((peer, peers.get(&peer)?.clone(), reply??))
        };
        replies.into_iter().filter_map(answered).collect()
    }

    /// Returns the other hosts' parts of a project: what they say now, or else what any host remembers of them.
    pub(super) async fn gather(&self, project: &str) -> Vec<HostParts> {
        let query = Query::Compose(Question::Project(project.to_owned()));
        let mut hosts = BTreeMap::new();
        let mut remembered = Vec::new();
        for (peer, _, reply) in self.ask_all::<Vec<HostParts>>(query).await {
            let mut reply = reply.into_iter();
            let own = reply.next().unwrap_or_default();
            self.hear(peer, own.clone(), Some(project));
            hosts.insert(peer.to_string(), own);
            remembered.extend(reply);
        }

        remembered.extend(self.ledger.lock().others().cloned());
        remembered
            .retain(|host| !hosts.contains_key(&host.name) && host.name != self.us.to_string());
        for host in &mut remembered {
            host.is_absent = true;
        }
        hosts.into_values().chain(remembered).collect()
    }

    /// Answers the questions of other hosts, for as long as the daemon runs.
    pub(crate) async fn answer_peers(self: Arc<Self>) {
        let mut questions = self.peers.compose_questions();
        let questions = futures_util::stream::poll_fn(|context| questions.poll_recv(context));
        let this = &self;
        let answer = |(asker, query, sender): daemon::runtime::ComposeRequest| async move {
            match this.answer(asker, query).await {
                // The asker may have stopped waiting.
                Ok(reply) => drop(sender.send(reply)),
                Err(error) => {
                    tracing::debug!(%error, "cannot answer a question about a Compose project")
                }
            }
        };
        questions.for_each_concurrent(ANSWERS_MAX, answer).await;
    }

    async fn answer(self: &Arc<Self>, asker: PeerName, query: Query) -> anyhow::Result<Value> {
        if let Query::Storage(question) = &query {
            return Ok(to_value(self.newest_files(question).await?)?);
        }
        let Query::Compose(question) = query else {
            return Ok(Value::Null);
        };
        Ok(match question {
            Question::Parts { has_changed } => {
                if has_changed {
                    self.announcers.lock().insert(asker);
                    self.round_wanted.notify_one();
                }
                to_value(self.ledger.lock().own_parts())?
            }
            Question::Project(project) => to_value(self.describe_project(&project).await)?,
            Question::Awaits(name) => self.awaited(&name).await.is_some().into(),
            Question::Receive(offer) => {
                let accepted = self.accept_move(asker, offer).await;
                to_value(accepted.map_err(|error| format!("{error:#}")))?
            }
            Question::Status => to_value(self.own_status().await?)?,
        })
    }

    async fn describe_project(&self, project: &str) -> Vec<HostParts> {
        self.check_places().await;
        // A project that is just being spread has its data where no ledger has it.
        let mut unentered = self.used_places(project).await.unwrap_or_default();
        unentered.retain(|place| self.ledger.lock().standing(place) == Standing::Unknown);

        let (mut hosts, mut places) = {
            let ledger = self.ledger.lock();
            let others = ledger
                .others()
                .filter(|host| host.parts.contains_key(project));
            let hosts = [ledger.own_parts()].into_iter().chain(others.cloned());
            (Vec::from_iter(hosts), ledger.own_places())
        };
        for host in &mut hosts {
            host.parts.retain(|name, _| name == project);
        }

        places.retain(|place| place.project == project);
        for place in unentered {
            let part = hosts[0].parts.entry(project.to_owned()).or_default();
            part.copies.push(DataCopy {
                name: place.name.clone(),
                owner: place.owner.clone(),
                generation: 1,
                ..DataCopy::default()
            });
            places.push(place);
        }
        for copy in hosts[0]
            .parts
            .values_mut()
            .flat_map(|part| &mut part.copies)
        {
            if let Some(place) = places.iter().find(|place| place.is(copy)) {
                copy.fingerprint = self.fingerprint(&place.path).await;
            }
        }
        hosts
    }
}
