//! The Docker API proxy: whoever starts containers through it has them in the network before their first
//! instruction runs (docs/protocol/docker.md A, `docs/docker.md`).
//!
//! ```text
//!   client ─► listen ─► exchange ─► engine          what matters is changed on the way (`docker::rewrite`)
//!                          │ start: waits for
//!                          ▼
//!   engine's events ─► joins ─► attach ─► names      each start of a container once, whoever tells of it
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

/// Directories with the program that containers wait by, below that of our state.
const DIRECTORIES: [&str; 3] = ["w", "w-nomcast", "w-noop"];

/// Name of the record with the directories in which containers of the original find that program, each with the name of the
/// one of ours that it stands for.
pub(crate) const FOREIGN_DIRECTORIES: &str = "wait_directories";
/// How often it is looked whether those are still there: they are volumes, which go with the original's containers.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Whether something in the directory of our state is one of those.
pub fn is_program_directory(name: &OsStr) -> bool {
    DIRECTORIES.iter().any(|own| name == *own)
}

/// What the program in one of them waits for. A container keeps the directory it was made with, and gets at every
/// start what containers get by then.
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

    /// Where clients find it, as they write it; TCP first.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.sockets.addresses().to_vec()
    }

    /// Its TCP ports, if it has any.
    pub(super) fn tcp_ports(&self) -> Option<TcpPorts> {
        self.sockets.tcp_ports()
    }

    /// Starts serving; it lasts as long as the tasks returned.
    pub(super) fn start(self, context: &runtime::Context) -> anyhow::Result<Vec<Task>> {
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
        let changes = Arc::new(Changes::new(context, docker, options, joins));
        kept.extend(access.map(|access| tasks.keep("docker TLS", access.run())));
        for (listener, access) in listeners {
            let serving = listen::serve(Arc::clone(&changes), listener, access);
            kept.push(tasks.keep("docker proxy", serving));
        }
        Ok(kept)
    }
}

/// Where containers of the original find their program.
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

/// Writes what the directory of ours with this name has into some directory.
pub fn install_program(directory: &Path, name: &str, multicast_route: bool) -> anyhow::Result<()> {
    install(directory, &wait::program(variant(name, multicast_route)))
        .with_context(|| format!("writing the wait program to {}", directory.display()))
}

/// Writes the program where containers can run it, unless it is there. Those that run it go on with the old one.
fn install(directory: &Path, program: &[u8]) -> io::Result<()> {
    let path = directory.join("w");
    if std::fs::read(&path).is_ok_and(|there| there == program) {
        return Ok(());
    }
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o755).create(directory)?;
    let fresh = directory.join("w.new");
    // A leftover of a daemon that was ended here.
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

/// Has every container that is started join, whoever started it.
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
                // It may have been started after us.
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
