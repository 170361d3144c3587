//! The peers of a soak: Weft, and Weave Net when its path is given.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::host::count_established;
use lab::namespace::Namespace;
use lab::polling::try_for;
use lab::program::signal;
use lab::testbed::Testbed;
use lab::traffic::try_ping;
use lab::weaver::{self, Setting};

use super::memory::Vitals;
use crate::crash::host::{Member, kill};

const LIMIT: Duration = Duration::from_secs(60);

/// A host with a router of one kind and a container.
pub(super) struct Peer {
    pub(super) member: Member,
    kind: Kind,
    /// The process that is expected to run.
    pub(super) pid: u32,
}

enum Kind {
    Weft,
    Weave {
        weaver: PathBuf,
        child: Option<Child>,
    },
}

impl Peer {
    /// A host with an empty container; with `weaver` it runs Weave Net.
    pub(super) fn new(
        testbed: &Testbed,
        (number, count): (usize, usize),
        weaver: Option<&Path>,
    ) -> Outcome<Self> {
        let kind = match weaver {
            Some(weaver) => Kind::Weave {
                weaver: weaver.to_owned(),
                child: None,
            },
            None => Kind::Weft,
        };
        let letter = if weaver.is_some() { "o" } else { "w" };
        // The next two, so that every peer finds the others whoever is away.
        let peers = [number % count + 1, (number + 1) % count + 1];
        let member = Member::new(testbed, (&format!("{letter}{number}"), number), 1, &peers)?;
        Ok(Self {
            member,
            kind,
            pid: 0,
        })
    }

    pub(super) fn is_weft(&self) -> bool {
        matches!(self.kind, Kind::Weft)
    }

    pub(super) fn address(&self) -> String {
        self.member.container_address(1)
    }

    /// Plugs the container in. That claims its address, for which a majority of the routers must run.
    pub(super) fn attach(&self) -> Outcome<()> {
        match self.kind {
            Kind::Weft => self.member.attach(1),
            Kind::Weave { .. } => self.plug(),
        }
    }

    /// Starts the router.
    pub(super) fn launch(&mut self) -> Outcome<()> {
        match &mut self.kind {
            Kind::Weft => self.member.launch()?,
            Kind::Weave { weaver, child } => {
                let (host, peers) = (&self.member.host, self.member.peers());
                *child = Some(weaver::spawn_on(
                    host,
                    (weaver, Setting::Alone),
                    &peers,
                    |command| command,
                )?);
                try_for("Weave Net to answer", LIMIT, || self.member.connections())?;
            }
        }
        self.pid = self.router().ok_or_else(|| self.story())?;
        Ok(())
    }

    /// Stops the router politely and starts it again.
    pub(super) fn restart(&mut self) -> Outcome<()> {
        match &mut self.kind {
            Kind::Weft => self.member.host.try_weft(&["stop"]).map(drop)?,
            Kind::Weave { .. } => self.end("TERM")?,
        }
        self.launch()
    }

    /// Ends the router the hard way; Weft is started by its supervisor, Weave Net by us.
    pub(super) fn kill(&mut self) -> Outcome<()> {
        if self.is_weft() {
            kill(self.pid);
            self.pid = self.member.wait_daemon(Some(self.pid))?.pid;
            return Ok(());
        }
        self.end("KILL")?;
        self.launch()
    }

    fn end(&mut self, how: &str) -> Outcome<()> {
        signal(&[self.pid], how);
        if let Kind::Weave { child, .. } = &mut self.kind
            && let Some(mut outer) = child.take()
        {
            try_for("Weave Net to end", LIMIT, || match outer.try_wait() {
                Ok(None) => Err("it runs".to_owned()),
                Ok(Some(_)) | Err(_) => Ok(()),
            })?;
        }
        Ok(())
    }

    /// The process that is the router, if it runs.
    pub(super) fn router(&self) -> Option<u32> {
        match &self.kind {
            Kind::Weft => self.member.daemon().map(|daemon| daemon.pid),
            Kind::Weave { weaver, .. } => {
                let mut processes = self.member.processes().into_iter();
                let found =
                    processes.find(|(_, line)| line.starts_with(&*weaver.to_string_lossy()));
                found.map(|(pid, _)| pid.cast_unsigned())
            }
        }
    }

    /// What the router uses now.
    pub(super) fn vitals(&self) -> Outcome<Vitals> {
        let links = self.member.host.namespace.try_ip(&["-o", "link"])?;
        Vitals::read(self.pid, links.lines().count())
    }

    /// How many connections work; `None` if it does not answer.
    pub(super) fn established(&self) -> Option<usize> {
        let connections = self.member.connections().ok()?;
        Some(count_established(&connections))
    }

    /// Lines of the log of Weft that tell of a broken invariant.
    pub(super) fn panics(&self) -> Vec<String> {
        let log = self.member.host.log();
        let lines = log.lines().filter(|line| line.contains("panicked"));
        lines.map(str::to_owned).collect()
    }

    pub(super) fn story(&self) -> String {
        self.member.story()
    }

    /// Plugs the container into Weave Net's bridge, as its own tools do.
    fn plug(&self) -> Outcome<()> {
        let (host, container) = (&self.member.host.namespace, self.member.container(1));
        weaver::plug(
            host.name(),
            container.name(),
            &format!("{}/12", self.address()),
        )
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if let Kind::Weave {
            child: Some(child), ..
        } = &mut self.kind
        {
            // It ends with its namespace otherwise.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Drops what two hosts send each other. The switch does that, because Weft adds a probe port on a host that has a firewall.
pub(super) fn cut(switch: &Namespace, (a, b): (&Peer, &Peer)) -> Outcome<()> {
    let (one, other) = (a.member.host.address(0), b.member.host.address(0));
    let rules = format!(
        "table bridge {} {{ chain on {{ type filter hook forward priority 0; \
         ip saddr {one} ip daddr {other} drop; ip saddr {other} ip daddr {one} drop; }}; }}",
        table(a, b)
    );
    switch.try_run("nft", &[&rules]).map(drop)
}

/// Ends what `cut` did.
pub(super) fn heal(switch: &Namespace, (a, b): (&Peer, &Peer)) -> Outcome<()> {
    let delete = ["delete", "table", "bridge", &table(a, b)];
    switch.try_run("nft", &delete).map(drop)
}

fn table(a: &Peer, b: &Peer) -> String {
    format!("cut{}from{}", a.member.number, b.member.number)
}

/// One ping from the container of a peer to that of another.
pub(super) fn reaches(from: &Peer, to: &Peer) -> bool {
    try_ping(from.member.container(1), &to.address()).is_ok()
}

/// Waits a little between two looks at something that changes by itself.
pub(super) fn pause() {
    thread::sleep(Duration::from_millis(500));
}
