//! Runs the daemon of a node. Every setting is checked first, because the daemon of an older pod may still run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use api::client::Endpoint;
use daemon::base::config::{Config, KubernetesOptions, PassphraseReader};
use daemon::lifecycle::kubernetes::STANDBY_VARIABLE;
use daemon::runtime::kubernetes::{READY_FILE, STANDBY};
use mesh::Password;

use super::settings::{cni_directories, parse_daemon, parse_server, server_of_service};
use super::{migration, policy};
use crate::args::Verb;
use crate::args::kube::KubeArgs;
use crate::args::parse::Invocation;
use crate::argv0::CalledAs;
use crate::config::passphrase::{read_file, read_secondary};
use crate::config::{Options, addresses};
use crate::error::Outcome;
use crate::plugin::install::install;
use crate::variables::{PASSWORDS, read, run_dir};
use crate::{hints, launch, settings};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub(super) fn run(program: CalledAs, kube: &KubeArgs) -> Outcome {
    let arguments = kube::settings::daemon_arguments(&read, &kube.daemon);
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
    launch::refuse_wrong_words(&args, &options)?;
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
    let mut kubernetes = kubernetes_options(kube, &config)?;
    kubernetes.policy = policy::settings(&args.policy, &given, &config, &kubernetes.node)?;
    kubernetes.passphrases = password.map(|password| passphrase_reader(&options, password));
    let address = &args.policy.npc_metrics_addr;
    config.http.policy_metrics =
        (args.policy.expect_npc && !address.is_empty()).then(|| address.clone());
    let ipam = config
        .ipam
        .as_ref()
        .context("Kubernetes needs address allocation: remove the empty --ipalloc-range")?;
    if let Some(warning) = addresses::check_routes(&args.addresses, ipam, &config.host.bridge)? {
        eprintln!("{warning}");
    }
    if !kubernetes.is_standby {
        migration::take_over(&config, &kubernetes)?;
        let [bin_dir, conf_dir] = cni_directories();
        hints::warn(
            install(
                &bin_dir,
                &conf_dir,
                read("HAIRPIN_MODE").as_deref() != Some("false"),
            )?
            .warnings,
        );
    }
    config.mesh.resume = kubernetes.follows_nodes;
    config.kubernetes = Some(kubernetes);
    launch::run_daemon(&options, config)
}

/// Returns the function that reads the files of the passphrases again. A `primary` without a file stays as it is.
fn passphrase_reader(options: &Options<'_>, primary: Password) -> PassphraseReader {
    let (file, secondary_file) = (options.password_file(), options.secondary_file());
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

/// Succeeds if this pod's own daemon is ready, or was so when it gave way.
pub(super) fn check_ready() -> anyhow::Result<()> {
    let state = std::fs::read_to_string(READY_FILE).ok();
    if state.as_deref() == Some(STANDBY) {
        return Ok(());
    }
    let daemon = Endpoint::Unix(run_dir().join(api::SOCKET_NAME));
    let response = daemon
        .probe(kube::READY_ROUTE, PROBE_TIMEOUT)
        .context("the daemon does not answer; see this pod's log")?;
    ensure!(response.status == 200, "{}", response.body.trim());
    state
        .map(drop)
        .context("this pod has not taken over from the previous one")
}

fn kubernetes_options(kube: &KubeArgs, config: &Config) -> anyhow::Result<KubernetesOptions> {
    let node = read("HOSTNAME").filter(|name| kube::node::is_name(name));
    let expose = read("WEAVE_EXPOSE_IP").unwrap_or_default();
    Ok(KubernetesOptions {
        node: node.context(
            "HOSTNAME must be the name of this node: set it from the field spec.nodeName",
        )?,
        server: kube
            .api_server
            .as_deref()
            .map_or_else(server_of_service, parse_server)?,
        account_dir: ACCOUNT_DIR.into(),
        follows_nodes: config.mesh.peers.is_empty(),
        expose: expose.split_whitespace().map(str::to_owned).collect(),
        passphrases: None,
        policy: None,
        is_standby: read(STANDBY_VARIABLE).is_some(),
        is_unchecked: false,
    })
}
