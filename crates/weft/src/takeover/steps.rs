//! The steps of a takeover, and what undoes each. Any of them may be done again, whatever part of it or of its undo was done.

use std::path::Path;

use anyhow::{Context, ensure};
use daemon::base::store::Lock;
use daemon::lifecycle::weave::Changed;
use host::service_unit::Starter;
use linux::weave::{self, DEFAULT_DATAPATH, Switch};
use mesh::Password;

use super::plan::{Journal, Plan};
use crate::base::files::{remove, replace};
use crate::base::systemd;
use crate::base::variables::state_dir;
use crate::config;
use crate::lifecycle::{service, stop};
use crate::weave_net::{database, router, units};

/// What Weave Net's wait program is called while ours has its place.
const KEPT_PROGRAM: &str = "w.weave";

/// In their order.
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
    /// Those that a plan has.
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

    /// What it does, and what its undo does.
    pub(super) fn words(self, plan: &Plan) -> (String, String) {
        let both = |forth: &str, back: &str| (forth.to_owned(), back.to_owned());
        let (settings, database) = (plan.settings_file.display(), plan.database.display());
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
                    "move those files aside".to_owned(),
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
                if let Some((path, password)) = plan.passphrase_file.as_ref().zip(password) {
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
            Self::RestartPolicy => plan
                .container
                .iter()
                .try_for_each(|container| container.disable_restart().map(drop)),
            Self::Stop => {
                plan.switch()
                    .iter()
                    .try_for_each(|of| of.set_tunnels_up(false))?;
                plan.container
                    .iter()
                    .try_for_each(|of| of.stop().map(drop))?;
                router::processes()
                    .into_iter()
                    .try_for_each(daemon::lifecycle::supervise::end_process)
                    .context("stopping the Weave Net router")
            }
            Self::State => take_state(journal),
            Self::Leftovers => {
                plan.switch()
                    .iter()
                    .try_for_each(Switch::reduce_to_bridge)?;
                config::plugin::remove_stale_sockets();
                Ok(weave::remove_ipsec_and_rules(&plan.bridge)?)
            }
            Self::WaitProgram => plan
                .wait_directories
                .iter()
                .try_for_each(|(directory, name)| {
                    let (program, kept) = (directory.join("w"), directory.join(KEPT_PROGRAM));
                    if program.exists() && !kept.exists() {
                        std::fs::hard_link(&program, &kept)
                            .with_context(|| format!("backing up {}", program.display()))?;
                    }
                    daemon::runtime::docker::proxy::install_program(
                        directory,
                        name,
                        plan.multicast_route,
                    )
                }),
            Self::Start => refuse_beside_router().and_then(|()| start(plan)),
        }
    }

    pub(super) fn undo(self, journal: &mut Journal) -> anyhow::Result<()> {
        let plan = &journal.plan;
        match self {
            Self::Settings => {
                let mut files = plan.passphrase_file.iter().chain([&plan.settings_file]);
                files.try_for_each(|file| rename(file, &file.with_added_extension("given-back")))
            }
            Self::RestartPolicy => plan
                .container
                .iter()
                .try_for_each(|of| of.set_restart_policy(&of.restart_policy).map(drop)),
            Self::Units => units::restore(&plan.unit_names()),
            Self::Stop => start_original(journal),
            Self::State => give_state_back(journal),
            Self::Leftovers => give_kernel_back(plan),
            Self::WaitProgram => plan.wait_directories.iter().try_for_each(|(directory, _)| {
                rename(&directory.join(KEPT_PROGRAM), &directory.join("w"))?;
                // It stays if both were the same file.
                remove(&directory.join(KEPT_PROGRAM))
            }),
            Self::Start => stop_weft(journal),
        }
    }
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

/// An error if Weave Net could not go on from what Weft knows.
pub(super) fn refuse_to_undo(journal: &Journal) -> anyhow::Result<()> {
    changed(journal)?;
    let advice = "make sure that all peers can reach each other, and try again when 'weft status' shows no address problems";
    daemon::lifecycle::weave::export(&state_dir())
        .map(drop)
        .map_err(|error| {
            anyhow::anyhow!(
                "Weave Net would allocate addresses twice: {error:#}\n{}",
                crate::base::hints::line(advice)
            )
        })
}

/// An error if neither our state nor its database knows all.
fn changed(journal: &Journal) -> anyhow::Result<Changed> {
    let advice = crate::base::hints::line(
        "run 'weft reset --force' and 'weave reset' on this host and 'rmpeer' for this peer on another, then launch again",
    );
    ensure!(
        !journal.has_state || daemon::lifecycle::reset::has_state(&state_dir()),
        "Weft's state is missing, and Weave Net's database is outdated\n{advice}"
    );
    let changed = daemon::lifecycle::weave::changed(
        &state_dir(),
        journal.plan.read_database().ok().as_ref(),
    )?;
    ensure!(
        !(changed.by_original && changed.by_us),
        "both Weft and Weave Net have run as this peer since the takeover, and neither knows all addresses\n{advice}"
    );
    Ok(changed)
}

fn take_state(journal: &mut Journal) -> anyhow::Result<()> {
    refuse_beside_router()?;
    if changed(journal)?.by_original {
        retire(journal)?;
    }
    let plan = &journal.plan;
    daemon::lifecycle::weave::import(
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

fn give_state_back(journal: &mut Journal) -> anyhow::Result<()> {
    let changed = changed(journal)?;
    let goes_on = changed.by_original || !changed.by_us && !router::processes().is_empty();
    if let Some(database) = daemon::lifecycle::weave::export(&state_dir())?.filter(|_| !goes_on) {
        refuse_beside_router()?;
        replace(&journal.plan.database, &database.encode(), 0o660)?;
    }
    database::reinstate(&journal.plan.database)?;
    retire(journal)
}

fn retire(journal: &mut Journal) -> anyhow::Result<()> {
    journal.has_state = false;
    journal.write(journal.done)?;
    daemon::lifecycle::weave::retire(&state_dir())
}

/// Two that allocate as one peer give out addresses twice.
fn refuse_beside_router() -> anyhow::Result<()> {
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

/// Unless it turns out at the last moment that Weave Net could not go on.
fn stop_weft(journal: &Journal) -> anyhow::Result<()> {
    let was_running = stop::end_daemon().map_err(|failure| anyhow::anyhow!("{failure}"))?;
    if let Err(refusal) = refuse_to_undo(journal) {
        if was_running {
            start(&journal.plan).with_context(|| format!("{refusal:#}\nWeft is stopped"))?;
        }
        return Err(refusal);
    }
    systemd::disable_service()?;
    daemon::lifecycle::start::end_forwarding()
}

fn start_original(journal: &mut Journal) -> anyhow::Result<()> {
    if Step::all(&journal.plan).get(journal.done) == Some(&Step::Stop) {
        // The engine may still be stopping it, and would take a start for done.
        if journal.plan.container.is_some() {
            Step::Stop.run(journal, None)?;
        }
        let plan = &mut journal.plan;
        if router::processes().is_empty() {
            // Its flows may have outlived it, and would send in clear.
            plan.switch()
                .iter()
                .try_for_each(Switch::reduce_to_bridge)?;
            give_kernel_back(plan)?;
        } else {
            plan.switch()
                .iter()
                .try_for_each(|of| of.set_tunnels_up(true))?;
        }
        // By its flags it would only fail.
        plan.container.take_if(|_| plan.is_unbridged);
    }
    if !journal
        .plan
        .container
        .as_ref()
        .map_or(Ok(true), |of| of.start())?
    {
        journal.plan.container = None;
    }
    Ok(())
}

fn give_kernel_back(plan: &Plan) -> anyhow::Result<()> {
    weave::remove_our_rules()?;
    let datapath = match plan.switch() {
        Some(before) if before.is_datapath() => Some(DEFAULT_DATAPATH.to_owned()),
        Some(before) => before.datapath,
        // It takes no bridge of another kind than it would have made.
        None => plan
            .datapath
            .clone()
            .filter(|_| weave::supports_openvswitch()),
    };
    // After a boot there may be none, and then it makes all.
    let bridge = Switch::find(&plan.bridge, "")?.filter(|now| !now.is_datapath());
    Ok(bridge.into_iter().try_for_each(|now| {
        Switch {
            datapath: datapath.clone(),
            ..now
        }
        .restore()
    })?)
}

/// Not an error if it is gone.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    if from.exists() {
        std::fs::rename(from, to).with_context(|| format!("renaming {}", from.display()))?;
    }
    Ok(())
}
