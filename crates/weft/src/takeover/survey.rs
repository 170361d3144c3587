//! Finds out what Weave Net is on this host, and whether Weft can take its place. Changes nothing.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use daemon::base::store::{FILE_NAME, Lock};
use linux::bridge::DEFAULT_BRIDGE;
use linux::weave::{DEFAULT_DATAPATH, Switch};
use mesh::Password;
use wire::PeerName;
use wire::ipam::stored::Database;
use zeroize::Zeroizing;

use super::plan::{Plan, read_database};
use crate::base::argv0::CalledAs;
use crate::base::error::Failure;
use crate::base::systemd;
use crate::base::variables::{self, settings_file, state_dir};
use crate::cli::args::parse::{Given, PEERS, parse};
use crate::cli::args::{TakeoverArgs, Verb};
use crate::config;
use crate::config::settings::{self, Passphrase};
use crate::weave_net::engine::{self, Container};
use crate::weave_net::router::Router;

/// What the name of its database begins with unless it is told, and where that is without a container.
const DB_PREFIX: &str = "/weavedb/weave";
const DB_PREFIX_ON_HOST: &str = "/var/lib/weave/weave";
const DATABASE_OF_KUBERNETES: &str = "/var/lib/weave/weave-netdata.db";
const CNI_FILES: [&str; 4] = [
    "/etc/cni/net.d/10-weave.conflist",
    "/etc/cni/net.d/10-weave.conf",
    "/opt/cni/bin/weave-net",
    "/opt/cni/bin/weave-ipam",
];
/// Flags whose default is another with Weave Net, and that default.
const DEFAULTS: [(&str, &str); 5] = [
    ("proxy", "false"),
    ("plugin", "false"),
    ("ipalloc-range", ""),
    ("http-addr", ""),
    ("status-addr", ""),
];

/// The plan, and the passphrase.
pub(super) fn survey(
    program: CalledAs,
    args: &TakeoverArgs,
) -> Result<(Plan, Option<Password>), Failure> {
    let router = find_router(args)?;
    let given = router
        .as_ref()
        .map_or_else(|| Ok(Given::default()), flags_of)?;
    let said = |flag, default| last(&given, flag, default);
    let is_on = |flag| said(flag, "false").starts_with(['1', 't', 'T']);
    let prefix = said("db-prefix", DB_PREFIX);
    let path = database_path(args, router.as_ref(), &prefix)?;
    let allocates = router.is_none() || !said("ipalloc-range", "").is_empty();
    let (database, range) = read_database(&path, allocates)?;
    let bridge = said("weave-bridge", DEFAULT_BRIDGE);
    let datapath = said("datapath", DEFAULT_DATAPATH);
    let bridged = Some(&*datapath)
        .filter(|name| *name != bridge)
        .unwrap_or(DEFAULT_DATAPATH);
    let switch = Switch::find(&bridge, &datapath).map_err(anyhow::Error::from)?;
    let name = name(&database, switch.as_ref(), given.values("name"))?;
    let password = password(args, router.as_ref(), given.values("password"))?;
    refuse_proxy(given.values("H"))?;

    let settings_file = settings_file();
    let passphrase_file = password
        .as_ref()
        .map(|_| settings_file.with_extension("passphrase"));
    let mut found = vec![("name", name.to_string())];
    found.extend(range.map(|range| ("ipalloc-range", range.to_string())));
    found.extend(switch.iter().map(|of| ("mtu", of.mtu_bytes.to_string())));
    found.extend(
        passphrase_file
            .iter()
            .map(|path| ("password-file", path.display().to_string())),
    );
    let plan = Plan {
        summary: summary(name, router.as_ref(), (&path, &database), switch.as_ref()),
        left: left(router.as_ref(), switch.as_ref(), password.is_some()),
        name: name.to_string(),
        volume: volume(args, &path, &prefix)?,
        database: path,
        allocates,
        is_unbridged: datapath == bridge || switch.as_ref().is_some_and(Switch::is_datapath),
        datapath: (!is_on("no-fastdp")).then_some(bridged.to_owned()),
        settings: settings_of(router.as_ref(), &given, &found),
        settings_file,
        passphrase_file,
        bridge,
        switch: switch.map(Into::into),
        wait_directories: router.as_ref().map(wait_directories).unwrap_or_default(),
        multicast_route: !is_on("no-multicast-route"),
        has_drivers: router.is_none() || is_on("plugin"),
        container: router.and_then(|router| router.container),
    };
    refuse_files(program, &plan, password.as_ref())?;
    Ok((plan, password))
}

/// What a flag said last.
fn last(given: &Given, flag: &str, default: &str) -> String {
    given
        .values(flag)
        .last()
        .map_or(default, String::as_str)
        .to_owned()
}

/// The one that counts, if Weft can take its place.
fn find_router(args: &TakeoverArgs) -> anyhow::Result<Option<Router>> {
    refuse_beside_weft()?;
    let (router, running) = (Router::find(&args.container)?, Router::running());
    running
        .iter()
        .chain(&router)
        .try_for_each(refuse_unsupported)?;
    if Path::new(DATABASE_OF_KUBERNETES).exists() && router.is_none() && args.db_prefix.is_none() {
        return Err(kubernetes(DATABASE_OF_KUBERNETES));
    }
    let container = router.as_ref().and_then(|router| router.container.as_ref());
    ensure!(
        running.is_empty() || container.is_none_or(|of| of.was_running),
        "the container {} is stopped, but another router is running: name its container with --container, or remove the stopped one",
        args.container
    );
    Ok(router)
}

fn password(
    args: &TakeoverArgs,
    router: Option<&Router>,
    flag: &[String],
) -> Result<Option<Password>, Failure> {
    if let Some(path) = &args.password_file {
        return config::passphrase::read_file(path);
    }
    if let Some(router) = router {
        let told = flag
            .last()
            .map(String::as_str)
            .or_else(|| router.variable("WEAVE_PASSWORD"));
        return Ok(told.and_then(|told| Password::new(told.to_owned())));
    }
    let password = variables::PASSWORDS
        .into_iter()
        .find_map(variables::read)
        .and_then(Password::new);
    if password.is_none() && args.yes && !args.no_password {
        return Err(anyhow!("cannot tell whether the network has a passphrase, because no router is running: give --password-file or --no-password").into());
    }
    Ok(password)
}

/// The engine would be out of reach as soon as the router is stopped.
fn refuse_proxy(listeners: &[String]) -> anyhow::Result<()> {
    let engine = engine::address();
    let port = |address: &str| {
        address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok())
    };
    let is_there = |listener: &String| {
        *listener == engine || port(listener).is_some() && port(listener) == port(&engine)
    };
    ensure!(
        !engine.ends_with("/weave.sock") && !listeners.iter().any(is_there),
        "DOCKER_HOST points to Weave Net's proxy: unset it, or point it to Docker Engine"
    );
    Ok(())
}

/// If the settings are none that a daemon takes, or something else is where they and the passphrase are to be.
fn refuse_files(
    program: CalledAs,
    plan: &Plan,
    password: Option<&Password>,
) -> Result<(), Failure> {
    settings::check_text(
        program,
        &plan.settings_file,
        &plan.settings,
        Passphrase::NotThereYet,
    )?;
    refuse_to_overwrite(&plan.settings_file, &plan.settings)?;
    let mut secret = plan.passphrase_file.iter().zip(password);
    Ok(secret.try_for_each(|(path, password)| refuse_to_overwrite(path, password.expose()))?)
}

fn refuse_to_overwrite(path: &Path, text: &str) -> anyhow::Result<()> {
    let is_same = |there: &[u8]| there.trim_ascii_end() == text.as_bytes().trim_ascii_end();
    let may_be_written = match linux::file::read(path, settings::FILE_BYTES_MAX) {
        Ok(there) => is_same(&Zeroizing::new(there)),
        Err(error) => error.kind() != std::io::ErrorKind::FileTooLarge,
    };
    ensure!(
        may_be_written,
        "{} already exists with different contents: move it away",
        path.display()
    );
    Ok(())
}

/// The container that has the database in its volume, as `weave launch` makes one, and the path there.
fn volume(
    args: &TakeoverArgs,
    database: &Path,
    prefix: &str,
) -> anyhow::Result<Option<(Container, String)>> {
    let path = format!("{prefix}data.db");
    let keeper = Router::of_name(&engine::address(), &format!("{}db", args.container))?;
    let keeper =
        keeper.filter(|keeper| keeper.our_path(&path).is_some_and(|ours| ours == database));
    Ok(keeper
        .and_then(|keeper| keeper.container)
        .map(|keeper| (keeper, path)))
}

fn refuse_beside_weft() -> anyhow::Result<()> {
    let directory = state_dir();
    ensure!(
        Lock::holder(&directory).is_none(),
        "Weft is already running on this host"
    );
    let state = directory.join(FILE_NAME);
    ensure!(
        !state.exists(),
        "Weft has run on this host before: move {} away",
        state.display()
    );
    Ok(())
}

fn refuse_unsupported(router: &Router) -> anyhow::Result<()> {
    let has = |flag: &str| {
        router
            .words
            .iter()
            .any(|word| [flag, &format!("{flag}=true")].contains(&word.trim_start_matches('-')))
    };
    if router.variable("KUBERNETES_SERVICE_HOST").is_some()
        || router.words.iter().any(|word| word.ends_with("/weave-net"))
    {
        return Err(kubernetes("the router runs in a pod"));
    }
    ensure!(
        !has("awsvpc"),
        "Weave Net runs with --awsvpc, and Weft does not manage VPC routes"
    );
    ensure!(
        !has("plugin-v2"),
        "Weave Net runs as a Docker managed plugin (--plugin-v2), which Weft cannot replace in place"
    );
    Ok(())
}

fn kubernetes(sign: &str) -> anyhow::Error {
    anyhow!(
        "Kubernetes runs Weave Net on this host ({sign}): replace its DaemonSet with 'weft kube manifest --replace'"
    )
}

/// Its command line is ours.
fn flags_of(router: &Router) -> anyhow::Result<Given> {
    let words = [&["daemon".to_owned()], &router.words[..]].concat();
    match parse(CalledAs::Weave, &Zeroizing::new(words), &|_| None) {
        Ok(parsed) if matches!(parsed.verb, Verb::Daemon(_)) => Ok(parsed.given),
        Ok(_) => bail!("the Weave Net process was not started as a router"),
        Err(wrong) => bail!(
            "cannot parse Weave Net's flags: {}",
            wrong.mistake.message(CalledAs::Weave)
        ),
    }
}

fn database_path(
    args: &TakeoverArgs,
    router: Option<&Router>,
    its_prefix: &str,
) -> anyhow::Result<PathBuf> {
    let file = |prefix: &str| format!("{prefix}data.db");
    match (&args.db_prefix, router) {
        (Some(prefix), _) => Ok(std::path::absolute(file(prefix))?),
        (None, Some(router)) => router.our_path(&file(its_prefix)).with_context(|| {
            format!(
                "{} is not in a volume of the container {}: copy it out, and give --db-prefix",
                file(its_prefix),
                args.container
            )
        }),
        (None, None) => {
            // `weave stop` leaves this container, whose volume it is in.
            let of_volume = Router::of_name(&engine::address(), &format!("{}db", args.container))?
                .and_then(|of| of.our_path(&file(DB_PREFIX)));
            let mut paths = of_volume
                .into_iter()
                .chain([file(DB_PREFIX_ON_HOST).into()]);
            paths.find(|path| path.exists()).with_context(|| {
                format!("Weave Net was not found on this host: no container {}, no process, no database; see --db-prefix", args.container)
            })
        }
    }
}

/// All that tell of it have to agree.
fn name(database: &Database, switch: Option<&Switch>, flag: &[String]) -> anyhow::Result<PeerName> {
    let running = flag.last().and_then(|name| name.parse().ok());
    let running = running.or_else(|| switch.map(|switch| PeerName::from_bytes(switch.mac.0)));
    let stored = database.ring.as_ref().map(|(name, _)| *name);
    if let Some((running, stored)) = running
        .zip(stored)
        .filter(|(running, stored)| running != stored)
    {
        bail!("the database belongs to peer {stored}, but this host is {running}");
    }
    running.or(stored).context(
        "Weave Net has left nothing here to take over: no bridge, no addresses; use 'weft launch'",
    )
}

/// The file that says what its flags did, and what was `found` to be so.
fn settings_of(router: Option<&Router>, given: &Given, found: &[(&str, String)]) -> String {
    let mut text = "# Generated by 'weft takeover' from Weave Net's configuration.\n".to_owned();
    let is_contained = router.is_some_and(|router| router.container.is_some());
    for key in settings::all_keys() {
        let (flag, said) = (key.flag.as_str(), given.values(&key.flag));
        let default = DEFAULTS
            .iter()
            .find(|(name, _)| *name == flag && router.is_some());
        let ours = |path: &String| match router {
            Some(router) if !path.is_empty() => {
                router.our_path(path).map(|path| path.display().to_string())
            }
            Some(_) | None => Some(path.clone()),
        };
        let values = match (flag, found.iter().find(|(name, _)| *name == flag)) {
            (_, Some((_, value))) => vec![value.clone()],
            // They are in the state, as they were in its database.
            (PEERS, _) => continue,
            ("resume", _) => vec!["true".to_owned()],
            // We see the host as it is.
            ("host-root", _) if is_contained => continue,
            ("docker-api", _) if said != [""] && (is_contained || said.is_empty()) => {
                vec![engine::address()]
            }
            _ if said.is_empty() => Vec::from_iter(default.map(|(_, value)| (*value).to_owned())),
            _ if key.is_path() => said.iter().filter_map(ours).collect(),
            _ => said.to_vec(),
        };
        if !values.is_empty() {
            text += &key.line(&values);
        }
    }
    text
}

fn wait_directories(router: &Router) -> Vec<(PathBuf, String)> {
    let directory = |(theirs, ours): &(PathBuf, PathBuf)| {
        let name = theirs.strip_prefix("/").ok()?.as_os_str();
        daemon::runtime::docker::proxy::is_program_directory(name)
            .then(|| (ours.clone(), name.to_string_lossy().into_owned()))
    };
    router.mounts.iter().filter_map(directory).collect()
}

fn summary(
    name: PeerName,
    router: Option<&Router>,
    (path, database): (&Path, &Database),
    switch: Option<&Switch>,
) -> String {
    let router = match router.map(|router| &router.container) {
        Some(Some(container)) => format!("container {}", container.name),
        Some(None) => "a process".to_owned(),
        None => "none".to_owned(),
    };
    let switch = switch.map_or_else(
        || "none".to_owned(),
        |switch| {
            let kind = match &switch.datapath {
                None => "bridge",
                Some(_) if switch.is_datapath() => "fastdp",
                Some(_) => "bridged_fastdp",
            };
            format!("{} ({kind}), {} attached", switch.name, switch.ports.len())
        },
    );
    let addresses: usize = database.owned.values().map(|held| held.cidrs.len()).sum();
    format!(
        "Weave Net on this host:\n  peer      {name}\n  router    {router}\n  bridge    {switch}\n  database  {}, {addresses} in use",
        path.display()
    )
}

/// What the operator has to know that we do not do.
fn left(router: Option<&Router>, switch: Option<&Switch>, has_password: bool) -> Vec<String> {
    let cni = Vec::from_iter(
        CNI_FILES
            .into_iter()
            .filter(|file| Path::new(file).exists()),
    );
    let all = [
        (true, "Names added with 'weave dns-add' are not stored in the database: add them again.".to_owned()),
        (router.is_some(), "Anything else that starts Weave Net, such as a systemd unit, is not disabled.".to_owned()),
        (
            router.is_none(),
            "The router's launch flags are unknown: settings that are not listed have their defaults.".to_owned(),
        ),
        (
            router.is_none() && !has_password,
            "No passphrase is known, so nothing is encrypted: give --password-file if the network has one.".to_owned(),
        ),
        (
            switch.is_some_and(Switch::is_datapath),
            "Weave Net has no bridge here, so containers are moved to a new one. They briefly \
             lose packets, even among each other, and routes that were added to Weave Net's \
             interface by hand are lost."
                .to_owned(),
        ),
        (!cni.is_empty(), format!("Weave Net's CNI files stay in place ({}): run 'weft setup-cni' to replace the plugins.", cni.join(", "))),
        (!systemd::has_service(), "Weft will not start at boot, because weft.service is not installed; 'weft init' installs it afterwards.".to_owned()),
    ];
    all.into_iter()
        .filter_map(|(holds, words)| holds.then_some(words))
        .collect()
}
