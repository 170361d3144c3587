//! Carries out one call of Podman's network plugin.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use linux::netns::Netns;
use plugins::netavark::{self, Setup};
use serde_json::Value;

use super::{daemon, stdio};
use crate::base::variables;

/// A verb of the plugin, with the path of the container's namespace.
pub(super) enum Verb<'a> {
    Info,
    Create,
    Setup(&'a str),
    Teardown,
}

impl<'a> Verb<'a> {
    /// Parses the arguments. `setup` without a path is the command that installs the CNI plugins.
    pub(super) fn parse(words: &[&'a str]) -> Option<Self> {
        match *words {
            ["info"] => Some(Self::Info),
            ["create"] => Some(Self::Create),
            ["setup", path] if path.starts_with('/') => Some(Self::Setup(path)),
            ["teardown", path] if !path.starts_with('-') => Some(Self::Teardown),
            _ => None,
        }
    }

    pub(super) const fn has_input(&self) -> bool {
        !matches!(self, Self::Info)
    }
}

pub(super) fn run(verb: &Verb<'_>) -> ExitCode {
    stdio::finish(serve(verb).map_err(|error| netavark::error_object(&format!("{error:#}"))))
}

fn serve(verb: &Verb<'_>) -> anyhow::Result<Option<Value>> {
    let input = || stdio::read_bounded(std::io::stdin()).context("cannot read the input");
    let refused = |message: String| anyhow!(message);
    match verb {
        Verb::Info => Ok(Some(netavark::info(env!("CARGO_PKG_VERSION")))),
        Verb::Create => {
            // Netavark reports a plugin that leaves its input unread as a broken pipe.
            let input = input()?;
            refuse_rootless()?;
            let network = netavark::create(&input, daemon::can_isolate).map_err(refused)?;
            Ok(Some(network))
        }
        Verb::Setup(path) => {
            let setup = Setup::parse(&input()?).map_err(refused)?;
            refuse_rootless()?;

            let netns = Netns::at(Path::new(path))?;
            let default_subnet = setup.needs_default_subnet().then(daemon::default_subnet);
            let request = setup.request(path, default_subnet.transpose()?.flatten());
            let added = daemon::add(&request.map_err(refused)?, Some(&netns))?;
            Ok(Some(setup.result(&added)))
        }
        Verb::Teardown => {
            if let Some(id) = netavark::teardown(&input()?).map_err(refused)?
                && refuse_rootless().is_ok()
            {
                daemon::delete_with_interface(&id)?;
            }
            Ok(None)
        }
    }
}

/// Rootless Podman runs the plugin as root of a user namespace, and tells its children the real user.
fn refuse_rootless() -> anyhow::Result<()> {
    let is_mapped = variables::read(variables::ROOTLESS_UID).is_some_and(|user| user != "0");
    ensure!(
        !is_mapped && rustix::process::geteuid().is_root(),
        "rootless Podman cannot use Weft, because only root can connect a container to the host's bridge: run Podman as root"
    );
    Ok(())
}
