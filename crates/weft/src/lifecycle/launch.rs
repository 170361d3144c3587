//! `launch`, `daemon` and the hidden `supervise`.
//!
//! `launch` starts `supervise` in a session of its own and waits until it reports readiness. `supervise` starts
//! `daemon` and restarts it when it dies. The passphrase travels through pipes only.

mod old_unit;
pub(super) mod started;

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use api::client::Endpoint;
use daemon::base::config::Config;
use daemon::lifecycle::supervise::{self, Orphan, Plan, SUPERVISOR_LOCK};
use kubernetes::runtime::KubernetesOptions;
use mesh::Password;
use platform::store::{self, Lock};

use super::first_start::{self, EXIT_RUNNING};
use super::running::is_passphrase_of_daemon;
use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::privilege::need_root;
use crate::base::variables::{
    self, LAUNCHED_PASSWORD_FILE, PASSWORD, PASSWORD_ALIAS, RUN_DIR, STATE_DIR, run_dir, state_dir,
};
use crate::base::{hints, systemd};
use crate::cli::args::parse::Given;
use crate::cli::args::{DaemonArgs, LaunchArgs};
use crate::client::{Client, diagnose};
use crate::config::check::refuse_invalid_flags;
use crate::config::passphrase::{changed_mark, read_input};
use crate::config::{Options, addresses, docker_host, names, warnings};
use old_unit::Supervision;

/// The timeout of the request that identifies whatever listens on the control address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often, and at which interval, a launch checks whether a supervisor has exited.
const EXIT_POLLS: u32 = 25;
const EXIT_POLL_PERIOD: Duration = Duration::from_millis(20);
/// Flags of `launch` that are not for the supervisor, or reach it by another way.
const NOT_PASSED_ON: &[&str] = &[
    "no-restart",
    "foreground",
    "json",
    "password",
    "password-file",
];
/// The flag that makes a daemon read its passphrase from its supervisor.
const PASSWORD_BY_PIPE: &str = "--password-file=-";
/// The flags that give the passphrase.
const PASSWORD_FLAGS: &[&str] = &["password", "password-file"];
const SECONDARY_FLAG: &str = "secondary-password-file";
/// A log file that is larger than this is rotated at launch.
const LOG_BYTES_KEPT: u64 = 1 << 20;
/// How many lines of the log are shown if a daemon died without a fatal message.
const LOG_TAIL_LINES: usize = 5;

/// Imports the state of Weave Net, if the host has that and none of Weft's.
pub(crate) type Migrate = fn(CalledAs, &Given, &mut Config) -> Result<Inheritance, Failure>;

/// What a launch keeps of the Weave Net that it has replaced, now or earlier.
#[derive(Default)]
pub(crate) struct Inheritance {
    /// Further flags for the daemon. The launch's `Config` already has their values.
    pub(crate) flags: Vec<String>,
    /// Whether Docker started the router at boot until this launch, and nothing else will.
    pub(crate) starts_at_boot: bool,
}

pub(crate) fn launch(
    client: &Client,
    args: &LaunchArgs,
    given: &Given,
    migrate: Migrate,
) -> Outcome {
    let program = client.program;
    let options = Options::new(&args.daemon, given);
    if print_info_if_asked(client, &args.daemon, &options)? {
        return Ok(());
    }
    need_root(program)?;
    if old_unit::is_daemon_started_by_service(program) {
        eprintln!(
            "weft.service has already started the daemon, so the flags of this launch have no effect"
        );
        return started::report(client, &run_dir());
    }

    docker_host::settle(program, "launch", &args.daemon, given)?;
    hints::warn(warnings::conflicting_variables());
    if args.launch.foreground {
        reexec_without_password("launch", &args.daemon, given)?;
    }
    docker_host::check(program, &args.daemon.host.docker_api)?;
    warn(&args.daemon);
    refuse_invalid_flags(&args.daemon, &options)?;

    // A daemon that has lost its supervisor gets a new one, and the launch fails as for any running daemon.
    if let Some(orphan) = orphan()
        && !args.launch.foreground
    {
        let adoption = take_password(program, &options)
            .and_then(|password| adopt_orphan(program, args, given, password));
        let adoption = adoption.map_err(|error| error.to_string());
        let message = hints::orphaned(program, &orphan, adoption);
        return Err(Failure::exit(EXIT_RUNNING, message));
    }
    refuse_second_daemon(program, &args.daemon.api.http_addr)?;

    let password = take_password(program, &options)?;
    let mut config = options.config(password.as_ref())?;
    if let Some(ipam) = &config.ipam {
        let bridge = &config.host.bridge;
        if let Some(warning) = addresses::check_routes(&args.daemon.addresses, ipam, bridge)? {
            eprintln!("{warning}");
        }
    }
    old_unit::refuse_following_script(program)?;
    let inheritance = migrate(program, given, &mut config)?;
    first_start::refuse_open_network(program, &config)?;

    let run_dir = run_dir();
    store::create_directory(&run_dir).map_err(anyhow::Error::from)?;
    daemon::base::restart::forget_launch(&run_dir);
    // The mark usually does not exist.
    let _ = std::fs::remove_file(changed_mark());

    if args.launch.foreground {
        return run_daemon(&options, config, None);
    }
    drop(config);

    if let Some(notice) = daemon::lifecycle::start::notice() {
        eprintln!("WARNING: {notice}");
    }
    start_supervisor(program, args, given, password.as_ref(), &inheritance.flags)?;
    if inheritance.starts_at_boot && !args.launch.no_restart {
        old_unit::keep_start_at_boot(program);
    }
    started::report(client, &run_dir)
}

fn warn(args: &DaemonArgs) {
    hints::warn(variables::without_effect());
    warn_of_flags(args, false);
}

/// Warns of flags that have no effect, or probably not the intended one.
pub(crate) fn warn_of_flags(args: &DaemonArgs, is_in_kubernetes: bool) {
    for warning in args.absent.warnings() {
        eprintln!("{warning}");
    }
    if args.policy.expect_npc && !is_in_kubernetes {
        eprintln!("WARNING: --expect-npc has no effect: only 'weft kube' enforces NetworkPolicies");
    }
    if daemon::base::config::is_beyond_loopback(&args.api.http_addr) {
        eprintln!(
            "WARNING: --http-addr {}: other hosts have read-only access; only root on this host can make changes",
            args.api.http_addr
        );
    }

    let no_fastdp = variables::read("WEAVE_NO_FASTDP").filter(|_| args.host.no_fastdp);
    let looks_false =
        |value: &String| ["0", "f", "false", "no", "off"].contains(&&*value.to_lowercase());
    if let Some(value) = no_fastdp.filter(looks_false) {
        hints::warn([format!(
            "WEAVE_NO_FASTDP={value} turns the fast datapath off, as any value does; unset it to \
             keep the fast datapath"
        )]);
    }

    if let Some(warning) = names::warning(&args.names) {
        eprintln!("{warning}");
    }
}

fn supervisor_command(supervision: Supervision) -> anyhow::Result<Command> {
    let binary = std::env::current_exe().context("locating the weft binary")?;
    let mut command = systemd::in_own_unit(&binary, supervision.leaves_unit);
    command.arg("supervise");
    if !supervision.restarts {
        command.arg("--no-restart");
    }
    Ok(command)
}

/// Starts the supervisor and waits until the daemon is ready or has died.
fn start_supervisor(
    program: CalledAs,
    args: &LaunchArgs,
    given: &Given,
    password: Option<&Password>,
    inherited_flags: &[String],
) -> Outcome {
    let run_dir = &run_dir();
    let log_path = run_dir.join(supervise::LOG_NAME);
    let is_large = std::fs::metadata(&log_path).is_ok_and(|log| log.len() > LOG_BYTES_KEPT);
    // A running daemon would keep writing to the renamed file.
    if is_large && Lock::holder(&state_dir()).is_none() {
        std::fs::rename(&log_path, log_path.with_extension("log.1")).context("renaming the log")?;
    }
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&log_path)
        .with_context(|| format!("opening {}", log_path.display()))?;
    let log_start = log.metadata().context("reading the log")?.len();

    // If the settings file names a passphrase file, the daemon reads that itself at each start.
    let password = password.filter(|_| !given.from_file.contains("password-file"));
    let mut command = supervisor_command(old_unit::supervision(program, args.launch.no_restart)?)?;

    // A running daemon that gets a new supervisor keeps the path of its passphrase file. Without
    // the path, a crash would undo any later change of the passphrase.
    let adopted = orphan().and_then(|orphan| orphan.variable(LAUNCHED_PASSWORD_FILE));
    let file = adopted.or_else(|| Options::new(&args.daemon, given).password_file());
    command.env(
        LAUNCHED_PASSWORD_FILE,
        file.filter(|_| password.is_some()).unwrap_or_default(),
    );

    // The path has to be absolute, because the supervisor changes its working directory.
    if let Some(path) = &args.daemon.encryption.secondary_password_file
        && !given.from_file.contains(SECONDARY_FLAG)
    {
        let absolute = std::path::absolute(path).unwrap_or_default();
        command.arg(format!("--{SECONDARY_FLAG}={}", absolute.display()));
    }

    command
        .args(inherited_flags)
        .args(given.without(
            &[NOT_PASSED_ON, &[SECONDARY_FLAG]].concat(),
            &args.daemon.peers,
        ))
        .env(STATE_DIR.name, state_dir())
        .env(RUN_DIR.name, run_dir)
        .env_remove(PASSWORD)
        .env_remove(PASSWORD_ALIAS.name)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log);
    let mut child = command.spawn().context("starting the supervisor")?;

    let mut input = child.stdin.take().context("the supervisor has no input")?;
    input
        .write_all(password.map_or("", Password::expose).as_bytes())
        .context("passing the passphrase to the daemon")?;
    drop(input);

    let output = child
        .stdout
        .take()
        .context("the supervisor has no output")?;
    let line = started::wait(program, output, &log_path)?;
    if line.trim() == supervise::READY_WORD {
        return Ok(());
    }
    let _ = child.wait();
    Err(Failure::exit(
        1,
        failure_from_log(program, &log_path, log_start),
    ))
}

/// Returns why a daemon died, from what it has logged since the offset `log_start`.
fn failure_from_log(program: CalledAs, log_path: &Path, log_start: u64) -> String {
    let log = std::fs::read(log_path).unwrap_or_default();
    let new_text = log
        .get(usize::try_from(log_start).unwrap_or(0)..)
        .unwrap_or_default();
    let new_text = String::from_utf8_lossy(new_text);

    let mut fatal: Vec<&str> = new_text
        .lines()
        .skip_while(|line| !line.starts_with("FATA: "))
        .collect();
    let died = hints::has_died(program, log_path);
    if fatal.is_empty() {
        let tail: Vec<&str> = new_text.lines().collect();
        let tail = tail[tail.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        return format!("{died}\n{tail}");
    }

    // Keep only the message of `FATA: date time message`.
    fatal[0] = diagnose::message(fatal[0]).unwrap_or(fatal[0]);
    format!("{program}: {}\n{died}", fatal.join("\n"))
}

/// Handles the flags that print the version or the peer name instead of launching. Returns whether one was given.
pub(super) fn print_info_if_asked(
    client: &Client,
    args: &DaemonArgs,
    options: &Options<'_>,
) -> Result<bool, Failure> {
    if args.instead.version {
        let version = env!("CARGO_PKG_VERSION");
        client.say_text(&format!("{} {version}\n", client.program))?;
        return Ok(true);
    }
    if args.instead.print_peer_name {
        let config = options.config_without_password()?;
        let name = daemon::state::peer_name::derive(&config)?.to_string();
        client.say(&serde_json::json!({ "name": name }), &format!("{name}\n"))?;
        return Ok(true);
    }
    Ok(false)
}

/// Returns whether a daemon runs here, or is about to be restarted. If a daemon has ended for good, its supervisor exits
/// a moment later, so this waits briefly.
fn is_running() -> bool {
    for _ in 0..EXIT_POLLS {
        if Lock::holder(&state_dir()).is_some() {
            return true;
        }
        if Lock::holder_named(&run_dir(), SUPERVISOR_LOCK).is_none() {
            return false;
        }
        std::thread::sleep(EXIT_POLL_PERIOD);
    }
    true
}

/// Returns a daemon that runs without its supervisor, which must have been killed.
fn orphan() -> Option<Orphan> {
    if Lock::holder_named(&run_dir(), SUPERVISOR_LOCK).is_some() {
        return None;
    }
    supervise::orphan(&state_dir(), &run_dir())
}

/// Starts a supervisor for a daemon that has lost its own. A restart has to use the same passphrase, so this launch must have it.
fn adopt_orphan(
    program: CalledAs,
    args: &LaunchArgs,
    given: &Given,
    password: Option<Password>,
) -> Outcome {
    if !is_passphrase_of_daemon(password.as_ref())? {
        return Err(Failure::exit(
            EXIT_RUNNING,
            "it uses a different passphrase",
        ));
    }
    start_supervisor(program, args, given, password.as_ref(), &[])
}

fn refuse_second_daemon(program: CalledAs, control_address: &str) -> Outcome {
    if is_running() {
        return Err(Failure::exit(EXIT_RUNNING, hints::already_running(program)));
    }
    refuse_taken_address(program, control_address)
}

/// Fails if another daemon, or Weave Net, listens on the control address.
pub(super) fn refuse_taken_address(program: CalledAs, control_address: &str) -> Outcome {
    if !control_address.starts_with('/') && !control_address.is_empty() {
        let endpoint = Endpoint::Tcp(control_address.to_owned());
        let status = endpoint.probe("/status", PROBE_TIMEOUT);
        if status.is_ok_and(|response| response.body.contains("Service: router")) {
            first_start::refuse_running_router(program)?;

            let other_daemon = diagnose::elsewhere(program).filter(|_| program == CalledAs::Weft);
            let message = match other_daemon {
                Some(other) => format!("{other}, or give this one another --http-addr"),
                None => hints::address_is_taken(program, control_address),
            };
            return Err(Failure::exit(1, message));
        }
    }
    Ok(())
}

/// Returns the daemon's passphrase, and warns if it is weak or missing.
pub(crate) fn take_password(
    program: CalledAs,
    options: &Options<'_>,
) -> Result<Option<Password>, Failure> {
    let password = read_password(options)?;
    warn_about_password(program, options, password.as_ref());
    Ok(password)
}

/// Prints the warnings about a passphrase, or about its absence.
pub(super) fn warn_about_password(
    program: CalledAs,
    options: &Options<'_>,
    password: Option<&Password>,
) {
    let environment = |name: &_| std::env::var_os(name);
    hints::warn(options.passphrase_warnings(program, password, &environment));
}

/// Returns the passphrase, and keeps it out of core dumps and the process list.
pub(super) fn read_password(options: &Options<'_>) -> Result<Option<Password>, Failure> {
    let password = options.password()?;
    if password.is_some() {
        linux::system::proc::disable_core_dumps()
            .context("keeping the passphrase out of core dumps")?;
    }
    if let Some(password) = &password
        && options.is_password_given()
        && let Err(error) = linux::system::proc::scrub_argument(password.expose())
    {
        eprintln!("WARNING: the passphrase is visible in the process list: {error}");
    }
    Ok(password)
}

/// Removes the passphrase from the arguments and the environment of a long-lived process, which would keep copies of it.
/// If they contain one, this program re-executes itself without it, and receives it through a pipe.
fn reexec_without_password(verb: &str, args: &DaemonArgs, given: &Given) -> Outcome {
    if args.encryption.password.is_none() {
        return Ok(());
    }
    let Some(password) = Options::new(args, given).password()? else {
        return Ok(());
    };

    let input = supervise::hand_over(&password).context("passing the passphrase to the daemon")?;
    let error = Command::new(std::env::current_exe().context("locating the weft binary")?)
        .arg0(std::env::args_os().next().unwrap_or_default())
        .args([verb, "--password-file=-"])
        .args(given.without(PASSWORD_FLAGS, &args.peers))
        .env_remove(PASSWORD)
        .env_remove(PASSWORD_ALIAS.name)
        .env(
            LAUNCHED_PASSWORD_FILE,
            Options::new(args, given)
                .password_file()
                .unwrap_or_default(),
        )
        .stdin(input)
        .exec();
    Err(anyhow::Error::from(error)
        .context("re-executing to hide the passphrase")
        .into())
}

/// Runs the daemon in the foreground.
pub(crate) fn daemon(client: &Client, args: &DaemonArgs, given: &Given) -> Outcome {
    let program = client.program;
    let options = Options::new(args, given);
    if print_info_if_asked(client, args, &options)? {
        return Ok(());
    }
    need_root(program)?;

    docker_host::settle(program, "daemon", args, given)?;
    hints::warn(warnings::conflicting_variables());
    reexec_without_password("daemon", args, given)?;
    warn(args);

    let password = take_password(program, &options)?;
    let config = options.config(password.as_ref())?;
    first_start::refuse_new_ring(program, &config, given)?;
    // Under a supervisor, the launch has made this check, and only it knows whether it was called as `weave`.
    let parent = std::os::unix::process::parent_id();
    if Lock::holder_named(&run_dir(), SUPERVISOR_LOCK) != Some(parent) {
        first_start::refuse_open_network(program, &config)?;
    }
    super::start_at_boot::resume(&config);
    run_daemon(&options, config, None)
}

pub(crate) fn run_daemon(
    options: &Options<'_>,
    config: Config,
    pod: Option<KubernetesOptions>,
) -> Outcome {
    platform::log::init(&options.log_filter()).map_err(anyhow::Error::from)?;
    match daemon::lifecycle::start::run(config, super::runtimes::prepare(pod)) {
        Ok(()) => Ok(()),
        Err(error) => {
            if let Some(condition) = daemon::status::conditions::of_state(&state_dir()) {
                daemon::status::conditions::log(&condition);
            }
            platform::log::fatal(&format!("{error:#}"));
            Err(Failure::exit(1, ""))
        }
    }
}

/// Keeps a daemon running. Only `launch` runs this command.
pub(crate) fn supervise(args: &LaunchArgs, given: &Given) -> Outcome {
    let password = Password::new(read_input().context("reading the passphrase")?);
    linux::system::proc::detach_from_terminal().context("detaching from the terminal")?;

    let mut arguments = vec!["daemon".to_owned()];
    if password.is_some() {
        linux::system::proc::disable_core_dumps()
            .context("keeping the passphrase out of core dumps")?;
        arguments.push(PASSWORD_BY_PIPE.to_owned());
    }
    arguments.extend(given.without(NOT_PASSED_ON, &args.daemon.peers));
    let mut restart = !args.launch.no_restart;

    // An adopted daemon keeps the arguments with which it was launched.
    if let Some(orphan) = supervise::orphan(&state_dir(), &run_dir()) {
        arguments = orphan.arguments().unwrap_or(arguments);
        restart = orphan.restart;
    }

    let plan = Plan {
        program: std::env::current_exe().context("locating the weft binary")?,
        arguments,
        password,
        run_dir: run_dir(),
        state_dir: state_dir(),
        restart,
    };
    match supervise::run(plan)? {
        0 => Ok(()),
        code => Err(Failure::exit(code, "")),
    }
}
