//! Runs the daemon of a node. Every setting is checked first, because the daemon of an older pod may still run.

use std::sync::Arc;

use anyhow::anyhow;
use daemon::base::config::{Orchestration, PassphraseReader};
use daemon::state::reset::has_state;
use kubernetes::environment::{self, root};
use kubernetes::lifecycle::{STANDBY_VARIABLE, check_settings};
use kubernetes::migration;
use kubernetes::runtime::{CniReconciler, UpdateOptions, fall_back, pod_ranges};
use mesh::Password;
use report::health::{Condition, Kind};

use super::policy;
use super::settings::{cni_directories, parse_daemon};
use crate::base::argv0::CalledAs;
use crate::base::error::Outcome;
use crate::base::variables::{PASSWORDS, read, run_dir, state_dir};
use crate::cli::args::Verb;
use crate::cli::args::kube::KubeArgs;
use crate::cli::args::parse::Invocation;
use crate::config::passphrase::{read_file, read_secondary};
use crate::config::{Options, addresses, settings};
use crate::lifecycle::launch;
use crate::plugin::uninstall::Directories;
use crate::plugin::{install, reference};

/// Runs the daemon with the pod's settings. If they are new and fail, it runs with the last ones that worked on this node.
pub(super) fn run(program: CalledAs, kube: &KubeArgs) -> Outcome {
    let update = environment::update_options(&state_dir());
    let outcome = start(program, kube, update.clone());

    if let Err(failure) = &outcome
        && update.may_fall_back
    {
        let why = Some(failure.in_one_line()).filter(|why| !why.is_empty());
        let why = why.as_deref().unwrap_or(
            "the daemon ended with the new ones: see this pod's log, and undo the update",
        );
        fall_back(&state_dir(), &update.launch, why);
    }
    outcome
}

/// Checks the pod's settings, migrates the node from Weave Net if necessary, installs the CNI files
/// and runs the daemon.
fn start(program: CalledAs, kube: &KubeArgs, update: UpdateOptions) -> Outcome {
    // Handle a request to remove Weft before the daemon's settings are parsed. Invalid settings may
    // be the very reason for the removal, and must not prevent it.
    let removal = environment::removal(
        kube.api_server.as_deref(),
        state_dir(),
        run_dir(),
        cni_directories(),
    )?;
    if read(STANDBY_VARIABLE).is_none() {
        removal.run_if_asked(false)?;
    }

    let arguments = kubernetes::model::settings::daemon_arguments(&read, &kube.daemon);
    let invocation = parse_daemon(arguments, &|name| std::env::var_os(name))?;
    let Invocation {
        verb: Verb::Daemon(args),
        given,
        ..
    } = settings::add_file(program, invocation)?
    else {
        return Err(anyhow!("the daemon's arguments ask for help: remove that flag").into());
    };
    let options = Options::new(&args, &given);
    crate::config::check::refuse_invalid_flags(&args, &options)?;
    launch::warn_of_flags(&args, true);

    let password = launch::take_password(program, &options)?;
    let mut config = options.config(password.as_ref())?;
    if password.is_none()
        && !config.mesh.no_encryption
        && PASSWORDS
            .iter()
            .any(|name| std::env::var_os(name).is_some())
    {
        return Err(anyhow!("WEAVE_PASSWORD is empty: fill its Secret, or remove the variable to run without encryption").into());
    }

    let mut kubernetes = environment::options(&removal, &config, update, cni_reconciler());
    kubernetes.policy = policy::settings(&args.policy, &config, &kubernetes.node)?;
    let address = &args.policy.npc_metrics_addr;
    config.http.policy_metrics =
        (args.policy.expect_npc && !address.is_empty()).then(|| address.clone());

    let ranges = pod_ranges(&config)?;
    let is_first_start = !has_state(&config.host.state_dir) && !migration::has_database();
    if is_first_start
        && let Some(overlap) =
            kubernetes::model::ranges::services_overlap(&ranges, kubernetes.api_service)
    {
        return Err(anyhow!(Condition::new(Kind::RangeOverlapsServices, overlap)).into());
    }
    // A standby pod, which has handed the node to a newer pod, passed this check when it first
    // started. The newer pod may be deleting the bridge right now.
    if !kubernetes.is_standby
        && let Some(ipam) = &config.ipam
        && let Some(warning) = addresses::check_routes(&args.addresses, ipam, &config.host.bridge)?
    {
        eprintln!("{warning}");
    }

    config.mesh.resume = kubernetes.follows_nodes;
    // A pod's CPU weight follows its request, which is small.
    config.mesh.may_be_starved = true;
    config.host.restart_grace = Some(kubernetes::model::update::REPLACEMENT_GRACE);
    config.orchestration = Some(Orchestration {
        node: kubernetes.node.clone(),
        supplies_peers: kubernetes.follows_nodes,
        passphrases: password.map(|password| passphrase_reader(&options, password)),
    });
    check_settings(&config, &kubernetes)?;

    if !kubernetes.is_standby {
        if is_first_start && kubernetes.follows_nodes {
            // Weft may have been removed from this node, and then must not install anything after a reboot.
            removal.run_if_asked(true)?;
        }
        migration::take_over(&config, &kubernetes)?;
        install_cni_files()?;
    }
    launch::run_daemon(&options, config, Some(kubernetes))
}

/// Installs the CNI files. The warnings are ignored here, because the daemon reports what is wrong with the files.
fn install_cni_files() -> anyhow::Result<()> {
    let Directories { bin_dir, conf_dir } = cni_directories();
    reference::install(&bin_dir)?;
    install::install(&bin_dir, &conf_dir, is_hairpin()).map(drop)
}

/// Returns the function that reads the files of the passphrases again. A `primary` without a file stays as it is.
fn passphrase_reader(options: &Options<'_>, primary: Password) -> PassphraseReader {
    let file = options.password_file();
    let secondary_file = options.secondary_file();
    let fixed = file.is_none().then_some(primary);
    Arc::new(move || {
        let read = file
            .as_deref()
            .map(read_file)
            .transpose()
            .map_err(|error| error.to_string())?;
        let primary = read
            .flatten()
            .or_else(|| fixed.clone())
            .ok_or("there is no passphrase")?;
        let secondary = read_secondary(secondary_file.as_deref(), Some(&primary));
        Ok((primary, secondary.map_err(|error| format!("{error:#}"))?))
    })
}

/// Returns the function that keeps the node's CNI files installed.
fn cni_reconciler() -> CniReconciler {
    let Directories { bin_dir, conf_dir } = cni_directories();
    Arc::new(move |limited_pods| {
        let problems = install::reconcile(&bin_dir, &conf_dir, is_hairpin(), limited_pods);
        let problems = problems.unwrap_or_else(|error| vec![format!("{error:#}")]);
        // The operator knows the paths on the node.
        let root = root().join("").display().to_string();
        Vec::from_iter(problems.iter().map(|problem| problem.replace(&root, "/")))
    })
}

fn is_hairpin() -> bool {
    read("HAIRPIN_MODE").as_deref() != Some("false")
}
