//! The steps of a takeover, and what undoes each. A step may be repeated, however much of it or of its undo was done.

use std::path::Path;

use anyhow::{Context, ensure};
use daemon::state::weave::Changed;
use host::service_unit::Starter;
use linux::weave::{self, DEFAULT_DATAPATH, Switch};
use mesh::Password;
use platform::files::{remove, replace};
use platform::store::Lock;

use super::plan::{Journal, Plan};
use crate::base::systemd;
use crate::base::variables::state_dir;
use crate::config;
use crate::lifecycle::{service, stop};
use crate::weave_net::{database, router, units};

/// The file name of the backup of Weave Net's wait program.
const BACKUP_PROGRAM: &str = "w.weave";

/// The steps of a takeover, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Settings,
    Units,
    RestartPolicy,
    Stop,
    State,
    Leftovers,
    WaitProgram,
    Start,
}

impl Step {
    /// Returns the steps that apply to a plan.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let all = [
            (Self::Settings, !plan.settings.is_empty()),
            (Self::Units, !plan.units.is_empty()),
            (Self::RestartPolicy, plan.container.is_some()),
            (Self::Stop, true),
            (Self::State, true),
            (Self::Leftovers, true),
            (Self::WaitProgram, !plan.wait_directories.is_empty()),
            (Self::Start, true),
        ];
        all.into_iter()
            .filter_map(|(step, applies)| applies.then_some(step))
            .collect()
    }

    /// Returns descriptions of the step and of its undo.
    pub(super) fn describe(self, plan: &Plan) -> (String, String) {
        let both = |action: &str, undo: &str| (action.to_owned(), undo.to_owned());
        let settings = plan.settings_file.display();
        let database = plan.database.display();

        match (self, &plan.container) {
            (Self::Settings, _) => {
                let passphrase = plan.passphrase_file.as_ref();
                let passphrase = passphrase
                    .map(|file| format!(", and the passphrase to {} (mode 0600)", file.display()));
                (
                    format!(
                        "write the settings to {settings}{}",
                        passphrase.unwrap_or_default()
                    ),
                    "move Weft's settings and passphrase files aside".to_owned(),
                )
            }
            (Self::Units, _) => (describe_drop_ins(plan), "remove Weft's drop-ins".to_owned()),
            (Self::RestartPolicy, _) => both(
                "disable the restart policy of Weave Net's container",
                "restore the container's restart policy",
            ),
            (Self::Stop, Some(container)) => (
                format!("stop the container {}", container.name),
                "start the Weave Net container".to_owned(),
            ),
            (Self::Stop, None) => both(
                "stop the Weave Net router, if it is running",
                "nothing: start the Weave Net router yourself",
            ),
            (Self::State, _) => (
                format!(
                    "import the peer name, peers, address ranges and allocations from {database}"
                ),
                format!(
                    "export the current peer name, peers, address ranges and allocations to {database}"
                ),
            ),
            (Self::Leftovers, _) if plan.is_unbridged => both(
                "replace Weave Net's Open vSwitch datapath with a bridge that has the same ports; remove its IPsec state, firewall rules and sockets",
                "remove Weft's firewall rules, and create the Open vSwitch datapath that Weave Net needs behind the bridge",
            ),
            (Self::Leftovers, _) => both(
                "remove Weave Net's Open vSwitch datapath, IPsec state, firewall rules and sockets; the bridge and containers are not changed",
                "remove Weft's firewall rules; create an empty datapath if Weave Net had one, otherwise turn off checksum offload in containers",
            ),
            (Self::WaitProgram, _) => both(
                "install Weft's wait program as the containers' /w/w",
                "restore Weave Net's wait program",
            ),
            (Self::Start, _) => both("start Weft", "stop Weft"),
        }
    }

    pub(super) fn run(
        self,
        journal: &mut Journal,
        password: Option<&Password>,
    ) -> anyhow::Result<()> {
        let plan = &journal.plan;
        match self {
            Self::Settings => {
                if let (Some(path), Some(password)) = (&plan.passphrase_file, password) {
                    config::passphrase::write_file(path, password)?;
                }
                replace(&plan.settings_file, plan.settings.as_bytes(), 0o644)
            }
            Self::Units => {
                let starter = if plan.is_by_launch {
                    Starter::Launch
                } else {
                    Starter::Service
                };
                units::adapt(&plan.unit_names(), &plan.container_name, starter)
            }
            Self::RestartPolicy => {
                if let Some(container) = &plan.container {
                    container.disable_restart()?;
                }
                Ok(())
            }
            Self::Stop => stop_weave_net(plan),
            Self::State => import_state(journal),
            Self::Leftovers => {
                if let Some(switch) = plan.switch() {
                    switch.reduce_to_bridge()?;
                }
                config::plugin::remove_stale_sockets();
                Ok(weave::remove_ipsec_and_rules(&plan.bridge)?)
            }
            Self::WaitProgram => install_wait_programs(plan),
            Self::Start => {
                refuse_if_router_runs()?;
                start(plan)
            }
        }
    }

    pub(super) fn undo(self, journal: &mut Journal) -> anyhow::Result<()> {
        let plan = &journal.plan;
        match self {
            Self::Settings => {
                for file in plan.passphrase_file.iter().chain([&plan.settings_file]) {
                    rename(file, &file.with_added_extension("given-back"))?;
                }
                Ok(())
            }
            Self::RestartPolicy => {
                if let Some(container) = &plan.container {
                    container.set_restart_policy(&container.restart_policy)?;
                }
                Ok(())
            }
            Self::Units => units::restore(&plan.unit_names()),
            Self::Stop => start_weave_net(journal),
            Self::State => export_state(journal),
            Self::Leftovers => restore_kernel_state(plan),
            Self::WaitProgram => restore_wait_programs(plan),
            Self::Start => stop_weft(journal),
        }
    }
}

fn stop_weave_net(plan: &Plan) -> anyhow::Result<()> {
    // A router that stops removes its IPsec state but leaves its Open vSwitch flows, which would
    // then send plaintext.
    if let Some(switch) = plan.switch() {
        switch.set_tunnels_up(false)?;
    }

    if let Some(container) = &plan.container {
        container.stop()?;
    }
    for pid in router::processes() {
        daemon::lifecycle::supervise::end_process(pid).context("stopping the Weave Net router")?;
    }
    Ok(())
}

/// Replaces Weave Net's wait programs with Weft's, and keeps a backup of each.
fn install_wait_programs(plan: &Plan) -> anyhow::Result<()> {
    for (directory, name) in &plan.wait_directories {
        let program = directory.join("w");
        let backup = directory.join(BACKUP_PROGRAM);
        if program.exists() && !backup.exists() {
            std::fs::hard_link(&program, &backup)
                .with_context(|| format!("backing up {}", program.display()))?;
        }
        docker_proxy::install_program(directory, name, plan.multicast_route)?;
    }
    Ok(())
}

fn restore_wait_programs(plan: &Plan) -> anyhow::Result<()> {
    for (directory, _) in &plan.wait_directories {
        let backup = directory.join(BACKUP_PROGRAM);
        rename(&backup, &directory.join("w"))?;
        // A rename leaves the backup in place if both names are links to the same file.
        remove(&backup)?;
    }
    Ok(())
}

fn describe_drop_ins(plan: &Plan) -> String {
    let effect = if plan.is_by_launch {
        "no longer use Weave Net's container"
    } else {
        "wait for weft.service, and no longer start or stop Weave Net"
    };
    format!(
        "add a drop-in that makes {} {effect}",
        plan.unit_names().join(" and ")
    )
}

/// Fails if Weave Net could not continue from Weft's state.
pub(super) fn refuse_to_undo(journal: &Journal) -> anyhow::Result<()> {
    changes_since_import(journal)?;
    let advice = "make sure that all peers can reach each other, and try again when 'weft status' shows no address problems";
    daemon::state::weave::export(&state_dir())
        .map(drop)
        .map_err(|error| {
            anyhow::anyhow!(
                "Weave Net would allocate addresses twice: {error:#}\n{}",
                crate::base::hints::line(advice)
            )
        })
}

/// Returns which side has changed since the import. Fails if neither Weft's state nor Weave Net's database is complete.
fn changes_since_import(journal: &Journal) -> anyhow::Result<Changed> {
    let advice = crate::base::hints::line(
        "run 'weft reset --force' and 'weave reset' on this host and 'rmpeer' for this peer on another, then launch again",
    );
    ensure!(
        !journal.has_state || daemon::state::reset::has_state(&state_dir()),
        "Weft's state is missing, and Weave Net's database is outdated\n{advice}"
    );

    let changed =
        daemon::state::weave::changed(&state_dir(), journal.plan.read_database().ok().as_ref())?;
    ensure!(
        !(changed.by_weave_net && changed.by_us),
        "both Weft and Weave Net have run as this peer since the takeover, and neither knows all addresses\n{advice}"
    );
    Ok(changed)
}

fn import_state(journal: &mut Journal) -> anyhow::Result<()> {
    refuse_if_router_runs()?;

    // If Weave Net has run since an earlier import, the imported state is outdated.
    if changes_since_import(journal)?.by_weave_net {
        retire(journal)?;
    }

    let plan = &journal.plan;
    daemon::state::weave::import(
        &state_dir(),
        plan.name.parse()?,
        &plan.read_database()?,
        &plan.router_state,
        &plan.wait_directories,
    )?;
    database::supersede(&plan.database)?;
    journal.has_state = true;
    Ok(())
}

/// Writes Weft's state to Weave Net's database unless the database is current, and moves Weft's
/// state aside.
fn export_state(journal: &mut Journal) -> anyhow::Result<()> {
    let changed = changes_since_import(journal)?;
    let is_database_current =
        changed.by_weave_net || (!changed.by_us && !router::processes().is_empty());
    if let Some(database) = daemon::state::weave::export(&state_dir())?
        && !is_database_current
    {
        refuse_if_router_runs()?;
        replace(&journal.plan.database, &database.encode(), 0o660)?;
    }

    database::reinstate(&journal.plan.database)?;
    retire(journal)
}

/// Moves Weft's state aside, after recording that in the journal.
fn retire(journal: &mut Journal) -> anyhow::Result<()> {
    journal.has_state = false;
    journal.write(journal.done)?;
    daemon::state::weave::retire(&state_dir())
}

/// Fails if a Weave Net router is running. Two allocators with one peer name would hand out the same addresses.
fn refuse_if_router_runs() -> anyhow::Result<()> {
    ensure!(
        router::processes().is_empty(),
        "something has restarted Weave Net: stop it and disable whatever started it"
    );
    Ok(())
}

fn start(plan: &Plan) -> anyhow::Result<()> {
    ensure!(
        !plan.is_by_launch || Lock::holder(&state_dir()).is_some(),
        "a launch began this migration, and only that has the settings: launch as you did before"
    );
    service::start(&plan.settings_file, plan.has_drivers)
}

/// Stops Weft. If Weave Net could not continue from the final state, starts Weft again and fails.
fn stop_weft(journal: &Journal) -> anyhow::Result<()> {
    let was_running = stop::end_daemon().map_err(|failure| anyhow::anyhow!("{failure}"))?;
    if let Err(refusal) = refuse_to_undo(journal) {
        if was_running {
            start(&journal.plan).with_context(|| format!("{refusal:#}\nWeft is stopped"))?;
        }
        return Err(refusal);
    }

    systemd::disable_service()?;
    daemon::state::reset::end_forwarding()
}

fn start_weave_net(journal: &mut Journal) -> anyhow::Result<()> {
    let is_at_stop_step = Step::all(&journal.plan).get(journal.done) == Some(&Step::Stop);
    if is_at_stop_step {
        // Docker Engine may still be stopping the container, and would then treat a start as already done.
        if journal.plan.container.is_some() {
            Step::Stop.run(journal, None)?;
        }

        let plan = &mut journal.plan;
        if router::processes().is_empty() {
            // The router's flows may have outlived it, and would send plaintext.
            if let Some(switch) = plan.switch() {
                switch.reduce_to_bridge()?;
            }
            restore_kernel_state(plan)?;
        } else if let Some(switch) = plan.switch() {
            switch.set_tunnels_up(true)?;
        }

        // The container was launched with `--no-bridged-fastdp`, and would fail to start on the
        // bridge that exists now. So it is not started.
        if plan.is_unbridged {
            plan.container = None;
        }
    }

    // `start` returns false if the container no longer exists.
    if let Some(container) = &journal.plan.container
        && !container.start()?
    {
        journal.plan.container = None;
    }
    Ok(())
}

/// Removes Weft's firewall rules, and gives the bridge the datapath that Weave Net expects.
fn restore_kernel_state(plan: &Plan) -> anyhow::Result<()> {
    weave::remove_our_rules()?;

    let datapath = match plan.switch() {
        Some(before) if before.is_datapath() => Some(DEFAULT_DATAPATH.to_owned()),
        Some(before) => before.datapath,
        // Weave Net rejects a bridge of another kind than it would have created.
        None => plan
            .datapath
            .clone()
            .filter(|_| weave::supports_openvswitch()),
    };

    // After a boot there may be no bridge. Weave Net then creates everything itself.
    if let Some(bridge) = Switch::find(&plan.bridge, "")?
        && !bridge.is_datapath()
    {
        Switch { datapath, ..bridge }.restore()?;
    }
    Ok(())
}

/// Renames a file if it exists.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    if from.exists() {
        std::fs::rename(from, to).with_context(|| format!("renaming {}", from.display()))?;
    }
    Ok(())
}
