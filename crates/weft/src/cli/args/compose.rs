//! The arguments of `compose`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};

pub(super) const EXAMPLES: &str = "\
Run this in the project's directory, on any machine with Compose 2.26 or later, and commit what it
writes: the directory .weft, and a marked part at the end of the Compose file. Each host then starts
its own services with 'docker compose up -d'. Run it again when the file's services or networks
change. It changes no container.

Examples:
  weft compose db=host1 web=host2,host3
  weft compose db=host1 '*=host2'  all services that have no host yet go to host2
  weft compose --check             in CI: fails if the placement is out of date
  weft compose db cache            on a host: it runs these, and no others
  weft compose --status
  weft compose --move db           on the old host, after the new one has deployed";

/// The flags that do something else than place services.
const ACTIONS: [&str; 5] = ["undo", "check", "status", "move_service", "claim"];

/// The arguments of `compose`.
#[derive(Args)]
#[command(group(ArgGroup::new("action").args(ACTIONS)))]
pub(crate) struct ComposeArgs {
    /// SERVICE=HOST,... gives a service its hosts. Names alone are all the services of this host.
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,
    /// A host that deploys the project, but runs none of its services; can be repeated.
    #[arg(long, value_name = "HOST", conflicts_with_all = ACTIONS)]
    pub(crate) idle: Vec<String>,
    /// A Compose file, as for 'docker compose'; can be repeated.
    #[arg(long, short, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    /// The project's name, as for 'docker compose'.
    #[arg(long, short, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// A file with variables, as for 'docker compose'; can be repeated.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Change nothing, and fail if a file would change.
    #[arg(long)]
    pub(crate) check: bool,
    /// Remove the placement from the project's files.
    #[arg(long)]
    pub(crate) undo: bool,
    /// Show where each service should run, and what does, on all hosts.
    #[arg(long)]
    pub(crate) status: bool,
    /// Stop a service on this host, copy its data to its new host, and start it there.
    #[arg(long = "move", value_name = "SERVICE")]
    pub(crate) move_service: Option<String>,
    /// Make this host's data of a service the valid copy, even if it is empty.
    #[arg(long, value_name = "SERVICE")]
    pub(crate) claim: Option<String>,
}
