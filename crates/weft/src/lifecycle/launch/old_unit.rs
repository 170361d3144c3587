//! A launch from a systemd unit that was written for Weave Net, whose router ran in a container and not in the unit.

use anyhow::anyhow;
use daemon::base::store::Lock;
use host::service_unit::Role;

use crate::base::argv0::CalledAs;
use crate::base::variables::state_dir;
use crate::base::{hints, systemd};
use crate::weave_net::units;

/// How the daemon is to be supervised.
#[derive(Clone, Copy)]
pub(super) struct Supervision {
    /// Whether a daemon that dies is started again.
    pub(super) restarts: bool,
    /// Whether the supervisor has to leave the calling unit, which would kill it.
    pub(super) leaves_unit: bool,
}

/// Returns whether a unit calls `weave launch` although `weft.service` has already started the daemon, as it does at boot.
pub(super) fn is_served(program: CalledAs) -> bool {
    let daemon = || Lock::holder(&state_dir());
    program == CalledAs::Weave
        && units::own().is_some()
        && daemon().is_some_and(|pid| systemd::service_pid() == Some(pid))
}

/// Decides on the supervision. Fails in a unit that would stop the daemon at once.
pub(super) fn supervision(program: CalledAs, no_restart: bool) -> anyhow::Result<Supervision> {
    let plain = Supervision {
        restarts: !no_restart,
        leaves_unit: false,
    };
    if program != CalledAs::Weave {
        return Ok(plain);
    }

    let remedy =
        "use weft.service in its place, which 'weave init' sets up from this command's flags";
    let Some(unit) = units::own() else {
        if no_restart {
            eprintln!(
                "note: Weft has no container, so a unit that runs 'docker attach weave' cannot work: {remedy}"
            );
        }
        return Ok(plain);
    };

    let follows = unit.definition.has_role(Role::Follow, &unit.container);
    if follows && !unit.is_adapted || unit.script_with(Role::Follow).is_some() {
        let name = &unit.name;
        return Err(anyhow!(
            "{name} follows the container {}, but Weft has no container\n{}",
            unit.container,
            hints::line(&format!("disable {name}, and {remedy}"))
        ));
    }
    Ok(Supervision {
        // Without the command that followed the container, the unit no longer notices a crash.
        restarts: follows || !no_restart,
        leaves_unit: !unit.definition.keeps_launched_processes(),
    })
}
