//! The Docker API proxy: a container that is started through it is attached to the network before its first instruction
//! runs (docs/protocol/docker.md A, `docs/docker.md`).
//!
//! ```text
//!   client ─► listen ─► exchange ─► Docker Engine    some messages are rewritten on the way (`docker::rewrite`)
//!                          │ start: waits for
//!                          ▼
//!   Engine's events ─► joins ─► attach ─► names      once per container start, whichever side reports it first
//! ```

mod changes;
mod exchange;
mod hosts_file;
mod joins;
mod listen;
mod refusal;
mod streams;

use std::convert::Infallible;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ipam::ContainerEvent;
use wait::Variant;

use crate::base::config::ProxyOptions;
use crate::base::task::Task;
use crate::runtime::context as runtime;
use crate::runtime::docker::client::{Docker, Follower, Heard};
use crate::runtime::docker::proxy_access::TcpPorts;
use changes::Changes;
use joins::Joins;
use listen::Sockets;

/// The subdirectories of the state directory that hold the variants of the wait program.
const DIRECTORIES: [&str; 3] = ["w", "w-nomcast", "w-noop"];

/// The name of the record that lists the directories in which containers created by Weave Net find the wait program,
/// each with the name of the Weft directory that it corresponds to.
pub(crate) const FOREIGN_DIRECTORIES: &str = "wait_directories";
/// The interval between checks that those directories exist. They are volumes, removed with Weave Net's containers.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Returns whether an entry of the state directory is a directory of the wait program.
pub fn is_program_directory(name: &OsStr) -> bool {
    DIRECTORIES.iter().any(|own| name == *own)
}

/// Returns the variant of the wait program for a directory. A container keeps the directory that it was created with,
/// but each start uses the current settings.
fn variant(directory: &str, multicast_route: bool) -> Variant {
    match directory {
        "w-noop" => Variant::Nothing,
        _ if multicast_route => Variant::Route,
        _ => Variant::Interface,
    }
}

/// A proxy with its sockets, which does not serve yet.
pub(super) struct Bound {
    sockets: Sockets,
    options: Arc<ProxyOptions>,
    docker: Docker,
}

impl Bound {
    /// Binds the sockets that the options name.
    pub(super) async fn new(options: ProxyOptions, docker: &Docker) -> anyhow::Result<Self> {
        Ok(Self {
            sockets: Sockets::bind(&options, docker.socket()).await?,
            options: Arc::new(options),
            docker: docker.clone(),
        })
    }

    /// Returns the listen addresses as URLs, TCP first.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.sockets.addresses().to_vec()
    }

    /// Returns the proxy's TCP ports, if it has any.
    pub(super) fn tcp_ports(&self) -> Option<TcpPorts> {
        self.sockets.tcp_ports()
    }

    /// Starts serving requests, for as long as the returned tasks live.
    pub(super) fn start(
        self,
        context: &runtime::Context,
        drivers: Vec<String>,
    ) -> anyhow::Result<Vec<Task>> {
        let runtime::Context {
            store,
            tasks,
            state_dir,
            ..
        } = context;
        let multicast_route = self.options.multicast_route;
        for name in DIRECTORIES {
            install_program(&state_dir.join(name), name, multicast_route)?;
        }
        let directories = store.get(FOREIGN_DIRECTORIES)?.unwrap_or_default();
        let foreign = Arc::new(Foreign {
            directories,
            multicast_route,
        });
        foreign.install(|_| true);
        let Self {
            sockets,
            options,
            docker,
        } = self;
        let joins = Joins::new(
            context.endpoints.clone(),
            docker.clone(),
            Arc::clone(&options),
            tasks.clone(),
        );
        let Sockets {
            listeners,
            files,
            access,
            ..
        } = sockets;
        dress(&files, &docker);
        let watch = follow_engine(docker.clone(), joins.clone(), files, Arc::clone(&foreign));
        let mut kept = vec![tasks.keep("docker starts", watch)];
        if !foreign.directories.is_empty() {
            kept.push(tasks.spawn("wait programs", foreign.keep()));
        }
        let changes = Arc::new(Changes::new(context, docker, options, joins, drivers));
        kept.extend(access.map(|access| tasks.keep("docker TLS", access.run())));
        for (listener, access) in listeners {
            let serving = listen::serve(Arc::clone(&changes), listener, access);
            kept.push(tasks.keep("docker proxy", serving));
        }
        Ok(kept)
    }
}

/// The directories in which containers created by Weave Net find the wait program.
struct Foreign {
    directories: Vec<(PathBuf, String)>,
    multicast_route: bool,
}

impl Foreign {
    async fn keep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            self.put_back();
        }
    }

    fn put_back(&self) {
        self.install(|directory| !directory.join("w").exists());
    }

    fn install(&self, is_wanted: impl Fn(&Path) -> bool) {
        for (directory, name) in self
            .directories
            .iter()
            .filter(|(directory, _)| is_wanted(directory))
        {
            if let Err(error) = install_program(directory, name, self.multicast_route) {
                tracing::warn!("{error:#}");
            }
        }
    }
}

/// Installs the wait program of Weft's directory `name` in `directory`.
pub fn install_program(directory: &Path, name: &str, multicast_route: bool) -> anyhow::Result<()> {
    install(directory, &wait::program(variant(name, multicast_route)))
        .with_context(|| format!("writing the wait program to {}", directory.display()))
}

/// Writes the wait program atomically, unless it is already there. Running processes keep the old file.
fn install(directory: &Path, program: &[u8]) -> io::Result<()> {
    let path = directory.join("w");
    if std::fs::read(&path).is_ok_and(|there| there == program) {
        return Ok(());
    }
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o755).create(directory)?;
    let fresh = directory.join("w.new");
    // A daemon that was killed at this point may have left the file.
    let _ = std::fs::remove_file(&fresh);
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o755)
        .open(&fresh)?;
    file.write_all(program)?;
    drop(file);
    std::fs::rename(fresh, path)
}

fn dress(sockets: &[PathBuf], docker: &Docker) {
    for socket in sockets {
        if let Err(error) = listen::dress(socket, docker.socket()) {
            let socket = socket.display();
            tracing::warn!(%socket, %error, "cannot give the proxy socket the permissions of Docker's socket");
        }
    }
}

/// Follows the Engine's events and attaches every waiting container, even one that was not started through the proxy.
async fn follow_engine(
    docker: Docker,
    joins: Joins,
    sockets: Vec<PathBuf>,
    foreign: Arc<Foreign>,
) -> Result<(), Infallible> {
    let mut engine = Follower::new(docker.clone());
    loop {
        match engine.next().await {
            Heard::Running(running) => {
                // The Engine may have started after this daemon.
                dress(&sockets, &docker);
                joins.look_at_all(running);
            }
            Heard::Event(id, ContainerEvent::Started) => joins.look(id),
            Heard::Event(id, ContainerEvent::Died | ContainerEvent::Destroyed) => {
                joins.forget(&id);
                foreign.put_back();
            }
        }
    }
}
