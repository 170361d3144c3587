//! `stop` and `reset` on a host of Weave Net. Called as `weave`, this binary has replaced the script that did both.

use anyhow::anyhow;
use host::service_unit::Starter;
use linux::network::bridge::DEFAULT_BRIDGE;
use linux::weave::{DEFAULT_DATAPATH, Switch};

use crate::base::argv0::CalledAs;
use crate::base::hints;
use crate::weave_net::database::{self, Found, Search};
use crate::weave_net::router::Router;
use crate::weave_net::units::{self, Unit};
use crate::weave_net::{self, engine, migration_hint};

/// Stops the running router if this command is the one to do so, and returns whether it did.
pub(super) fn stop(program: CalledAs) -> anyhow::Result<bool> {
    if program == CalledAs::Weft {
        eprintln!(
            "weft is not running; Weave Net is, and was not stopped\n{}",
            migration_hint(program)
        );
        return Ok(false);
    }

    let name = weave_net::container_name();
    let router = Router::of_name(&engine::address(), &name)?.filter(is_running);
    let Some(router) = router else {
        eprintln!(
            "Weave Net is running, but not in the container {name}, so it was not stopped (ignore on Kubernetes)."
        );
        return Ok(false);
    };
    stop_container(&router)?;
    Ok(true)
}

fn is_running(router: &Router) -> bool {
    router
        .container
        .as_ref()
        .is_some_and(|container| container.was_running)
}

fn stop_container(router: &Router) -> anyhow::Result<()> {
    // A router that stops removes its IPsec state but leaves its flows, which would then send plaintext.
    if router.variable("WEAVE_PASSWORD").is_some()
        && let Some(switch) = Switch::find(DEFAULT_BRIDGE, DEFAULT_DATAPATH)?
    {
        switch.set_tunnels_up(false)?;
    }

    if let Some(container) = &router.container {
        container.stop()?;
    }
    Ok(())
}

/// What a reset has to retire of Weave Net, so that the next launch starts afresh.
pub(super) struct Remains {
    database: Option<Found>,
    router: Option<Router>,
    /// Whether the router runs, and can therefore hand its addresses over.
    pub(super) is_running: bool,
}

impl Remains {
    /// Fails if a router runs that this command may not stop, because a reset would take its bridge away.
    pub(super) fn find(program: CalledAs) -> anyhow::Result<Self> {
        let engine = engine::address();
        let container = weave_net::container_name();
        let database = database::find(&Search {
            engine: Some(&engine),
            container: &container,
            prefix: None,
        });
        let router = match database {
            Some(Found::Usable(_)) => Router::of_name(&engine, &container).ok().flatten(),
            _ => None,
        };

        let remains = Self {
            is_running: router.as_ref().is_some_and(is_running),
            database,
            router,
        };
        if weave_net::is_running() && (program == CalledAs::Weft || !remains.is_running) {
            let hint = hints::line(&format!(
                "stop Weave Net first, or migrate with '{program} takeover'"
            ));
            return Err(anyhow!(
                "Weave Net is running on this host, and a reset would remove its bridge\n{hint}"
            ));
        }
        Ok(remains)
    }

    /// Fails if a stopped router has addresses that no peer would get, as Weave Net's own `reset` does.
    pub(super) fn refuse_if_router_is_stopped(&self, program: CalledAs) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.router.is_none(),
            "Weave Net is stopped, so it cannot hand its addresses to another peer\n{}",
            hints::line(&format!(
                "run '{program} launch' first, or use --force and then 'rmpeer' on another host"
            ))
        );
        Ok(())
    }

    /// Stops the router for good, and marks its database as outdated.
    pub(super) fn retire(&self) -> anyhow::Result<()> {
        if let Some(router) = &self.router {
            // Some units run `weave reset` before each launch. That launch then finds nothing to
            // migrate and would not add the unit's drop-in, so it is added here.
            if let Some(unit) = units::own().filter(Unit::needs_drop_in_for_launch) {
                units::adapt(&[unit.name], &unit.container, Starter::Launch)?;
            }
            if let Some(container) = &router.container {
                container.disable_restart()?;
            }
            stop_container(router)?;
        }

        if let Some(found) = &self.database {
            database::supersede(found.path())?;
        }
        Ok(())
    }
}
