//! `init`: turns flags, and the arguments of a launched daemon, into a settings file and a service that starts at boot.
//!
//! Everything is checked before the first file is written. If the daemon then fails to start, the host returns to its former settings.

pub(super) mod flags;
pub(crate) mod next_host;
pub(super) mod own_ring;
pub(super) mod passphrase;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use api::v1::Status;
use daemon::base::config::Config;
use daemon::lifecycle::supervise::{self, SUPERVISOR_LOCK};
use daemon::state::reset::has_state;
use platform::files;
use platform::store::Lock;
use report::health::Kind;
use serde_json::{Value, json};

use super::launch::{self, started};
use super::pending::{self, Pending};
use super::running::{Running, is_passphrase_of_daemon};
use super::{first_start, handover, service, stop};
use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::privilege::need_root;
use crate::base::variables::{self, USUAL_SETTINGS_FILE, run_dir, state_dir};
use crate::base::{hints, systemd};
use crate::cli::args::parse::{Given, PEERS, parse};
use crate::cli::args::{DaemonArgs, InitArgs, Verb};
use crate::client::Client;
use crate::config::check::refuse_invalid_flags;
use crate::config::passphrase::read_file;
use crate::config::settings::{self, Draft};
use crate::config::{Options, addresses, docker_host};
pub(crate) use next_host::copy_passphrase;
use own_ring::Membership;
use passphrase::Choice;

/// What runs the daemon before `init`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    Nobody,
    Service,
    /// The supervisor of `launch`, and whether the daemon has arguments that override the settings file.
    Launch {
        has_flags: bool,
    },
}

pub(crate) fn init(client: &Client, args: &InitArgs, given: &Given) -> Outcome {
    let program = client.program;
    let options = Options::new(&args.daemon, given);
    if launch::print_info_if_asked(client, &args.daemon, &options)? {
        return Ok(());
    }
    check_arguments(program, "init", &args.daemon, given)?;

    // If no passphrase is typed, the stored one is used or a new one is made, so its absence is no
    // reason for a warning.
    let typed = launch::read_password(&options)?;
    let was_given = typed.is_some();
    if was_given {
        launch::warn_about_password(program, &options, typed.as_ref());
    }

    let mut set_up = SetUp::begin(client, &args.daemon)?;
    let had_peers = set_up
        .draft
        .values(PEERS)
        .is_some_and(|peers| !peers.is_empty());
    flags::apply(&mut set_up.draft, &args.daemon, given)?;
    let daemon = set_up.running.as_ref().zip(set_up.status.as_ref());
    let choice = passphrase::choose(program, args, typed, &set_up.draft, daemon)?;
    passphrase::set_encryption(&mut set_up.draft, choice.is_encrypted())?;

    // A host that keeps its passphrase may only be adding peers to its own network. Another
    // passphrase means that it joins another network.
    let is_other_network = choice.is_change(set_up.status.as_ref())?;
    if !args.daemon.peers.is_empty() && (is_other_network || !had_peers) {
        let membership = Membership::find(client, set_up.status.as_ref())?;
        if membership.has_own_ring() {
            if is_other_network && !args.force {
                membership.refuse_used_addresses(program)?;
            }
            set_up.gives_up_ring = membership.is_unused();
        }
    }

    let config = set_up.check(program)?;
    set_up.warn_of_new_network(program);
    let changes = set_up.commit(client, &choice, &config)?;
    report(client, &set_up.draft, &changes, was_given)
}

/// Makes the checks that need neither the settings nor the daemon.
pub(super) fn check_arguments(
    program: CalledAs,
    verb: &str,
    args: &DaemonArgs,
    given: &Given,
) -> Outcome {
    need_root(program)?;
    docker_host::settle(program, verb, args, given)?;
    refuse_invalid_flags(args, &Options::new(args, given))
}

/// The set-up of this host by `init` or `join`. Nothing changes before [`SetUp::commit`].
pub(super) struct SetUp {
    /// The settings that the host will have.
    pub(super) draft: Draft,
    /// The status of the daemon, if one runs.
    pub(super) status: Option<Status>,
    /// Whether the host discards its IPAM ring and state, for example because it ran alone before
    /// it joins a network.
    pub(super) gives_up_ring: bool,
    running: Option<Running>,
    /// What to restore if the daemon fails to start.
    former: Former,
    /// Keeps other commands from changing the settings meanwhile.
    _lock: Lock,
}

impl SetUp {
    /// Begins with the present settings, including the flags of a launched daemon.
    pub(super) fn begin(client: &Client, args: &DaemonArgs) -> Result<Self, Failure> {
        let mut draft = Draft::open(&settings_path(args)?)?;
        let lock = settings::lock()?;
        let running = Running::find(client.program)?;
        let owner = owner(running.as_ref(), &draft)?;

        let mut status = None;
        let mut pending = Vec::new();
        if let Some(running) = &running {
            let present: Status = client.get_json("/v1/status")?;
            if let Ok(in_use) = client.get_json("/v1/settings") {
                pending = Pending::find(&in_use, running);
            }
            if owner != Owner::Service {
                flags::adopt(&mut draft, running)?;
                passphrase::set_encryption(&mut draft, present.encryption)?;
            }
            status = Some(present);
        }

        // The file may have changes that the daemon has never started with.
        let mut in_use = draft.clone();
        pending::undo(&mut in_use, &pending)?;
        let former = Former {
            draft: in_use,
            owner,
            had_file: draft.path().exists(),
            was_enabled: systemd::starts_at_boot(),
        };
        Ok(Self {
            draft,
            status,
            gives_up_ring: false,
            running,
            former,
            _lock: lock,
        })
    }

    /// Says so if the host has neither peers nor state. With a settings file from before, it was probably reset.
    fn warn_of_new_network(&self, program: CalledAs) {
        let has_peers = self
            .draft
            .values(PEERS)
            .is_some_and(|peers| !peers.is_empty());
        if has_peers || has_state(&state_dir()) {
            return;
        }

        let label = if self.former.had_file {
            "WARNING"
        } else {
            "note"
        };
        eprintln!(
            "{label}: without peers, this host starts a new network; to add it to an existing one, use '{program} invite' there and '{program} join' here"
        );
    }

    /// Makes the checks of `launch`, and returns the configuration that the settings give.
    pub(super) fn check(&self, program: CalledAs) -> Result<Config, Failure> {
        self.draft.check(program)?;
        let words = [vec!["daemon".to_owned()], self.draft.arguments()?].concat();
        let invocation = parse(program, &words, &|_| None).map_err(|error| error.mistake)?;
        let Verb::Daemon(args) = &invocation.verb else {
            return Err(anyhow!("the settings are not those of a daemon").into());
        };
        let config = Options::new(args, &invocation.given).config_without_password()?;

        if self.running.is_none() {
            first_start::refuse_new_ring(program, &config, &invocation.given)?;
            launch::refuse_taken_address(program, &args.api.http_addr)?;
        }
        if (self.running.is_none() || self.gives_up_ring)
            && let Some(ipam) = &config.ipam
            && let Some(warning) =
                addresses::check_routes(&args.addresses, ipam, &config.host.bridge)?
        {
            eprintln!("{warning}");
        }
        Ok(config)
    }

    /// Writes the files, and makes the daemon use them. Returns a description of each change.
    pub(super) fn commit(
        &self,
        client: &Client,
        choice: &Choice,
        config: &Config,
    ) -> Result<Vec<String>, Failure> {
        let mut changes = Vec::new();
        let mut owner = self.former.owner;
        // Discard the ring before writing the files. Otherwise an interruption could leave a host
        // that connects to the new peers with its old ring.
        if self.gives_up_ring {
            own_ring::give_up(client, &self.draft)?;
            changes.push("gave up the addresses that this host had on its own".to_owned());
            owner = Owner::Nobody;
        }

        // The passphrase comes first, so that no interruption leaves settings without it.
        changes.extend(choice.save()?);
        if self.draft.save()? {
            changes.push(format!("wrote {}", self.draft.path().display()));
        }

        if let Err(error) = activate(client, &self.draft, config, owner, &mut changes) {
            let hint = match choice.undo().and_then(|()| self.former.restore()) {
                Ok(()) => {
                    "the settings are as they were; correct the cause and run this again".to_owned()
                }
                Err(restore_error) => format!("the former settings failed too: {restore_error:#}"),
            };
            return Err(Failure::with_hint(
                client.program,
                &format!("{error:#}"),
                &hint,
            ));
        }

        if let Some(running) = &self.running
            && self.former.owner != Owner::Service
        {
            hints::warn(flags::dropped_variables(running));
        }
        Ok(changes)
    }
}

fn settings_path(args: &DaemonArgs) -> anyhow::Result<PathBuf> {
    let Some(named) = args.config.as_deref() else {
        return Ok(variables::settings_file());
    };
    let path = std::path::absolute(named).context("--config needs the path of a file")?;
    anyhow::ensure!(
        !systemd::is_usable() || path == Path::new(USUAL_SETTINGS_FILE),
        "the service reads {USUAL_SETTINGS_FILE}: copy {named} there, and leave out --config"
    );
    Ok(path)
}

/// Finds out what runs the daemon. Fails if it is neither `weft.service` nor `launch`.
fn owner(running: Option<&Running>, draft: &Draft) -> anyhow::Result<Owner> {
    let Some(running) = running else {
        return Ok(Owner::Nobody);
    };
    if systemd::service_pid() == Some(running.pid) {
        return Ok(Owner::Service);
    }
    anyhow::ensure!(
        supervise::orphan(&state_dir(), &run_dir()).is_some(),
        "neither 'weft launch' nor weft.service started the daemon (process {}): stop it and disable whatever starts it, and run this again",
        running.pid
    );

    let is_supervised = Lock::holder_named(&run_dir(), SUPERVISOR_LOCK).is_some();
    let has_flags = !is_supervised || flags::override_file(running, draft);
    Ok(Owner::Launch { has_flags })
}

/// Makes the daemon run with the saved settings, now and after each boot. `changes` lists what was done so far.
fn activate(
    client: &Client,
    draft: &Draft,
    config: &Config,
    owner: Owner,
    changes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let has_drivers = config.plugin.is_some();
    let has_new_files = !changes.is_empty();
    if systemd::is_usable() {
        if !systemd::has_service() {
            changes.push(format!(
                "installed the units in {}",
                systemd::install_units()?
            ));
        }
        if systemd::enable_service(has_drivers)? {
            changes.push("enabled weft.service".to_owned());
        }
    }

    let can_reload = match owner {
        Owner::Nobody => false,
        Owner::Service => true,
        Owner::Launch { has_flags } => !has_flags && !systemd::is_usable(),
    };
    if can_reload && !has_new_files && is_up_to_date(client) == Some(true) {
        return Ok(());
    }
    // A reload fails, and changes nothing, if a setting needs a restart.
    if can_reload && handover::hand_over(client, None).is_ok() {
        changes.push("reloaded the daemon".to_owned());
        return Ok(());
    }

    stop::end_daemon().map_err(|failure| anyhow!(failure.in_one_line()))?;
    service::start(draft.path(), has_drivers)?;
    let change = match owner {
        Owner::Nobody => "started the daemon",
        Owner::Launch { .. } if systemd::is_usable() => "moved the running daemon to weft.service",
        Owner::Launch { .. } | Owner::Service => "restarted the daemon",
    };
    changes.push(change.to_owned());
    Ok(())
}

/// Returns whether the daemon runs with the present settings and passphrase. An interrupted `init`
/// or an editor may have changed the files without a reload.
fn is_up_to_date(client: &Client) -> Option<bool> {
    let running = Running::find(client.program).ok()??;
    let pending = Pending::find(&client.get_json("/v1/settings").ok()?, &running);

    let password = running
        .password_file()
        .and_then(|path| read_file(&path).ok()?);
    Some(pending.is_empty() && is_passphrase_of_daemon(password.as_ref()).ok()?)
}

/// What `init` returns to if the daemon fails to start.
struct Former {
    /// The settings that were running, including the flags of a launched daemon.
    draft: Draft,
    owner: Owner,
    /// Whether the settings file existed.
    had_file: bool,
    /// Whether `weft.service` was enabled.
    was_enabled: bool,
}

impl Former {
    /// Restores the settings, and starts the daemon as it was started before.
    fn restore(&self) -> anyhow::Result<()> {
        let path = self.draft.path();
        let has_drivers = self.draft.has_drivers();

        // systemd would keep restarting a daemon that fails.
        systemd::stop_service()?;

        if self.had_file || self.owner != Owner::Nobody {
            self.draft.save()?;
        } else {
            // With an empty file, the service could start unencrypted.
            files::remove(path)?;
        }

        if self.was_enabled {
            systemd::enable_service(has_drivers)?;
        } else {
            systemd::disable_service()?;
        }

        match self.owner {
            Owner::Service => systemd::start_service(has_drivers),
            Owner::Launch { .. } => service::launch(path),
            Owner::Nobody => Ok(()),
        }
    }
}

fn report(client: &Client, draft: &Draft, changes: &[String], was_given: bool) -> Outcome {
    let program = client.program;
    let status = started_status(program)?;
    let mut done = describe(client, draft, changes, &status);
    if let Some(refusal) = refusal(program, draft, &status, was_given) {
        return Err(Failure::Partly {
            done,
            rest: Box::new(refusal),
        });
    }

    started::warn(&status);
    hints::warn((!status.encryption).then(|| hints::NOT_ENCRYPTED.to_owned()));

    // Scripts read the command from the last line.
    let line = next_host::line(program, draft, &status);
    let text =
        format!("To add a host, run '{program} invite' here. Or run this on it:\n  {line}\n");
    done["next_host"] = line.into();
    client.say(&done, &text)
}

/// Returns the status of the daemon that was just started.
pub(super) fn started_status(program: CalledAs) -> anyhow::Result<Status> {
    started::status(&run_dir()).with_context(|| {
        format!("the daemon was started but does not answer: see '{program} doctor'")
    })
}

/// Prints the changes and what runs now, unless JSON is wanted. Returns the same as JSON.
pub(super) fn describe(
    client: &Client,
    draft: &Draft,
    changes: &[String],
    status: &Status,
) -> Value {
    let program = client.program;
    if !client.json {
        for change in changes {
            eprintln!("{change}");
        }
        let unchanged = if changes.is_empty() {
            "nothing to change: "
        } else {
            ""
        };
        eprintln!("{unchanged}{program} runs{}", started::summary(status));
    }
    if !systemd::is_usable() {
        hints::warn([format!(
            "systemd does not manage this daemon: have your init system run '{program} launch' at boot, before Docker"
        )]);
    }

    json!({
        "changes": changes,
        "settings_file": draft.path(),
        "name": status.name,
        "encryption": status.encryption,
        "starts_at_boot": systemd::is_usable(),
    })
}

/// Returns an error if the host has no peer for a reason that only the operator can remove. `was_given` says whether
/// the operator has given the passphrase.
fn refusal(program: CalledAs, draft: &Draft, status: &Status, was_given: bool) -> Option<Failure> {
    let find = |kinds: &[Kind]| {
        let mut troubles = status.troubles.iter();
        troubles.find(|trouble| kinds.iter().any(|kind| kind.id() == trouble.id))
    };
    let peers = draft.values(PEERS)?;
    let (peer, _) = daemon::cluster::resolve::split(peers.first()?).ok()?;

    let (what, hint) = match find(&[Kind::PassphraseWrong, Kind::PassphraseOneSided]) {
        // The host is connected, but it is still not a member of the network if its IPAM ring
        // differs from that of its peers.
        _ if status.peers.len() > 1 => {
            let condition = find(&[Kind::RangesDiffer])?;
            (&condition.what, condition.remedy.clone())
        }
        Some(condition) if was_given => (&condition.what, condition.remedy.clone()),
        Some(condition) => (
            &condition.what,
            format!("run '{program} invite' on {peer}, and the line that it prints here"),
        ),
        None => {
            let condition = find(&[Kind::NameClash, Kind::RangesDiffer])?;
            (&condition.what, condition.remedy.clone())
        }
    };
    let cause = format!("this host is set up, but not connected: {what}");
    Some(Failure::with_hint(program, &cause, &hint))
}
