//! The part of the server thread that answers at the sockets inside containers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use linux::container::resolver::ResolverSockets;
use linux::socket::cmsg::UdpPeer;
use names::Transport;
use names::answer::{QueryAction, withheld_names};
use names::screen::server_failure;
use rustix::event::epoll;

use super::{ReplyTo, Server, Source};
use crate::service::containers::{ContainerId, ContainerView, Relay};
use crate::service::deferred::DeferredQuery;
use crate::service::feed::{ContainerCommand, Plan};
use crate::service::streams::{Client, Job};

impl Server {
    pub(super) fn handle_container_command(&mut self, command: ContainerCommand, now: Instant) {
        match command {
            ContainerCommand::Enter(id, sockets, view) => self.enter_container(id, sockets, view),
            ContainerCommand::Update(id, view)
                if self
                    .containers
                    .get(id)
                    .is_none_or(|known| known.view == view) =>
            {
                return;
            }
            ContainerCommand::Update(id, view) => self.containers.update(id, view),
            ContainerCommand::LocalNetworks(local) => self.zone.set_local_networks(local),
            ContainerCommand::Leave(id) => {
                if let Some(sockets) = self.containers.remove(id) {
                    self.unwatch_container(&sockets);
                }
            }
            ContainerCommand::Relayed(id, stream, response) => {
                let response = self.containers.screen(id, response);
                return self.reply(ReplyTo::Stream(stream, Client::Container(id)), response);
            }
            // A receiver is gone if the daemon is stopping.
            ContainerCommand::Plans(reply) => return drop(reply.send(self.plans())),
            ContainerCommand::Withheld(networks, domains, reply) => {
                let names = withheld_names(&self.zone, &networks, domains.as_deref());
                return drop(reply.send(names));
            }
        }
        self.deferred.retry_now(now);
        self.fallback_outdated.notify_one();
    }

    /// Returns what the fallbacks of all containers depend on, and whether all names have arrived.
    fn plans(&self) -> (Vec<Plan>, bool) {
        let plans = self.containers.iter().map(|(id, container)| Plan {
            id,
            sockets: Arc::downgrade(&container.sockets),
            view: container.view.clone(),
        });
        let is_complete = self.zone.is_complete() && self.changes.is_empty();
        (plans.collect(), is_complete)
    }

    fn enter_container(&mut self, id: ContainerId, sockets: ResolverSockets, view: ContainerView) {
        // As in `listen`, an inherited socket may already hold queries.
        self.apply_all_changes();
        if !self.is_drained
            && let Err(error) = self.watch_container(id, &sockets)
        {
            tracing::error!(%error, "cannot serve DNS in a container");
        }
        self.containers.insert(id, sockets, view);
    }

    fn watch_container(&self, id: ContainerId, sockets: &ResolverSockets) -> io::Result<()> {
        let queries = epoll::EventData::new_u64(Source::ContainerQueries(id).token());
        epoll::add(
            &self.poll,
            &sockets.datagrams,
            queries,
            epoll::EventFlags::IN,
        )?;

        // It is edge-triggered, so that a connection which cannot be accepted does not keep the thread busy.
        let connections = epoll::EventData::new_u64(Source::ContainerConnections(id).token());
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
        Ok(epoll::add(
            &self.poll,
            &sockets.streams,
            connections,
            flags,
        )?)
    }

    /// Stops reading from a container's sockets. Closing them would not be enough while a handover has duplicates.
    pub(super) fn unwatch_container(&self, sockets: &ResolverSockets) {
        // They are not watched any more after a drain.
        let _ = epoll::delete(&self.poll, &sockets.datagrams);
        let _ = epoll::delete(&self.poll, &sockets.streams);
    }

    /// Answers a batch of queries from one container.
    pub(super) fn serve_container(&mut self, id: ContainerId, now: Instant) {
        let Some(container) = self.containers.get(id) else {
            return;
        };
        let socket = &container.sockets.datagrams;
        // An error is about an earlier response, and no query is lost.
        let count = self.inbox.receive(socket).unwrap_or(0);

        let mut unanswered = Vec::new();
        for (client, message) in (0..count).filter_map(|index| self.inbox.get(index)) {
            let scope = &container.view.scope;
            match self
                .responder
                .answer_in(scope, &self.zone, message, Transport::Datagram)
            {
                QueryAction::Reply(reply) => self.container_outbox.push(client, reply),
                QueryAction::Forward { .. } | QueryAction::Wait => {
                    let reply_to = ReplyTo::Container(id, client);
                    unanswered.push(DeferredQuery::new(reply_to, message, now));
                }
                QueryAction::Ignore => {}
            }
        }
        if let Err(error) = self.container_outbox.send(socket) {
            tracing::debug!(%error, "an answer was not sent");
        }

        let answered = (count - unanswered.len()) as u64;
        self.counters
            .answered
            .fetch_add(answered, Ordering::Relaxed);
        for query in unanswered {
            self.answer(query, now);
        }
    }

    /// Passes a container's new connections to the TCP task.
    pub(super) fn accept_in_container(&self, id: ContainerId) {
        let Some(container) = self.containers.get(id) else {
            return;
        };
        while let Ok((stream, _)) = container.sockets.streams.accept() {
            // If the task has too much to do, the connection is closed.
            if self
                .jobs
                .try_send(Job::Serve(stream, Client::Container(id)))
                .is_err()
            {
                tracing::debug!("no connection taken");
            }
        }
    }

    /// Passes a query that came over UDP to Docker's resolver. Network policy does not see it here, but when Docker
    /// forwards it: the container could forge this response.
    pub(super) fn relay_datagram(
        &mut self,
        (id, client): (ContainerId, UdpPeer),
        query: &[u8],
        now: Instant,
    ) {
        self.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        let started = self.containers.start_relay((id, client), query, now);
        let watched = started.and_then(|(number, socket)| {
            let source = epoll::EventData::new_u64(Source::Relay(number).token());
            Ok(epoll::add(
                &self.poll,
                socket,
                source,
                epoll::EventFlags::IN,
            )?)
        });

        if let Err(error) = watched {
            tracing::debug!(%error, "cannot ask Docker's resolver");
            self.reply(ReplyTo::Container(id, client), server_failure(query));
        }
    }

    /// Like [`relay_datagram`](Self::relay_datagram), for the TCP client that waits under the number `stream`.
    pub(super) fn relay_stream(&mut self, (id, stream): (ContainerId, u64), query: &[u8]) {
        self.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        let container = self.containers.get(id);
        let socket = container.and_then(|container| container.sockets.stream_for_docker().ok());
        let job = socket.map(|socket| Job::AskDocker {
            socket,
            container: id,
            stream,
            message: query.to_vec(),
        });

        if job.is_none_or(|job| self.jobs.try_send(job).is_err()) {
            let to = ReplyTo::Stream(stream, Client::Container(id));
            self.reply(to, server_failure(query));
        }
    }

    /// Handles the response of Docker's resolver, or the ICMP error that says that the Engine does not run.
    pub(super) fn receive_relayed(&mut self, number: u64) {
        let Some(relay) = self.containers.relay(number) else {
            return;
        };
        let response = match self.upstream_inbox.receive(&relay.socket) {
            Ok(0) => return,
            Ok(_) => self.upstream_inbox.get(0).map(|(_, bytes)| bytes.to_vec()),
            Err(_) if self.containers.repeat_relay(number) => return,
            Err(_) => None,
        };
        if let Some(relay) = self.containers.take_relay(number) {
            self.finish_relay(&relay, response);
        }
    }

    /// Fails the relayed queries that have waited too long.
    pub(super) fn expire_relays(&mut self, now: Instant) {
        while let Some(relay) = self.containers.take_expired(now) {
            self.finish_relay(&relay, None);
        }
    }

    fn finish_relay(&mut self, relay: &Relay, response: Option<Vec<u8>>) {
        let response = match response {
            Some(response) => self.containers.screen(relay.container, response),
            None => server_failure(&relay.query),
        };
        self.reply(ReplyTo::Container(relay.container, relay.client), response);
    }

    pub(super) fn reply_in_container(&mut self, id: ContainerId, client: UdpPeer, message: &[u8]) {
        let Some(container) = self.containers.get(id) else {
            return;
        };
        self.container_outbox.push(client, message);
        if let Err(error) = self.container_outbox.send(&container.sockets.datagrams) {
            tracing::debug!(%error, "an answer was not sent");
        }
    }
}
