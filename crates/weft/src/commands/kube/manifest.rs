//! `weft kube manifest`.

use std::fs::File;
use std::io::IsTerminal;
use std::os::fd::AsFd;

use anyhow::{Context, anyhow, ensure};
use ipam::address::Subnet;
use kubernetes::environment::parse_server;
use kubernetes::model::manifest::{self, INPUT_BYTES_MAX, Live, Options};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;

use super::settings::parse_daemon;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::cli::args::Verb;
use crate::cli::args::kube::KubeArgs;
use crate::client::Client;
use crate::config;

/// How long to wait for standard input when neither `--replace` nor `--undo` requires it. Under
/// `ssh`, standard input is a pipe that stays silent.
const INPUT_TIMEOUT: Timespec = Timespec {
    tv_sec: 10,
    tv_nsec: 0,
};

pub(super) fn print(client: &Client, args: &KubeArgs) -> Outcome {
    let options = options(args)?;
    let flags = &args.manifest;
    let objects = match read_input(flags.replace || flags.undo)? {
        None if flags.secret.is_none() && !flags.no_encryption => {
            return Err(encryption_not_chosen(client));
        }
        None => manifest::fresh(&options),
        Some(_) if flags.no_encryption => {
            return Err(anyhow!(
                "--no-encryption is only for a new cluster: without it, the DaemonSet in the input keeps its encryption as it is"
            )
            .into());
        }
        Some(live) if flags.undo => {
            vec![manifest::undo(&live, &options).map_err(anyhow::Error::from)?]
        }
        Some(live) => {
            let set = manifest::replacement(&live, &options).map_err(anyhow::Error::from)?;
            check_settings(&live)?;
            hints::warn(manifest::notices(&live).map_err(anyhow::Error::from)?);
            vec![set]
        }
    };

    let yaml = manifest::to_yaml(&objects).map_err(anyhow::Error::from)?;
    client.say(
        &json!({"apiVersion": "v1", "kind": "List", "items": objects}),
        &yaml,
    )
}

/// Returns the refusal of a manifest for a new cluster that says nothing about encryption. This command does not see the
/// cluster, so a Secret that it generated would replace the passphrase whenever the manifest is printed and applied again.
fn encryption_not_chosen(client: &Client) -> Failure {
    Failure::with_hint(
        client.program,
        "no Secret with a passphrase is named, so any machine could join the pod network and read its traffic",
        "create one with 'weft passphrase | kubectl -n kube-system create secret generic weft \
         --from-file=passphrase=/dev/stdin', and add --secret weft; for a cluster without a passphrase, use --no-encryption",
    )
}

fn options(args: &KubeArgs) -> anyhow::Result<Options> {
    let flags = &args.manifest;
    ensure!(
        !(flags.replace && flags.undo),
        "give either --replace or --undo"
    );
    ensure!(
        !(flags.no_encryption && flags.secret.is_some()),
        "give either --secret or --no-encryption"
    );
    ensure!(
        args.daemon.is_empty(),
        "the manifest takes no flags of the daemon: put them in its variable EXTRA_ARGS"
    );

    if let Some(image) = &flags.image {
        let is_image = !image.is_empty() && image.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_image, "invalid --image {image:?}: use REGISTRY/NAME:TAG");
    }
    if let Some(name) = &flags.secret {
        ensure!(
            kubernetes::model::node::is_name(name),
            "invalid --secret: give the name of a Secret, not the passphrase"
        );
    }
    if let Some(range) = &flags.ipalloc_range {
        range
            .parse::<Subnet>()
            .map_err(|error| anyhow!("invalid --ipalloc-range: {error}"))?;
    }
    if let Some(prefix) = &flags.ipv6_prefix {
        prefix
            .parse::<wire::Ipv6Prefix>()
            .map_err(|error| anyhow!("invalid --ipv6-prefix: {error}"))?;
    }
    ensure!(
        !flags.ipv6_only || flags.ipv6_prefix.is_some(),
        "--ipv6-only needs --ipv6-prefix"
    );
    for directory in flags.cni_bin_dir.iter().chain(&flags.cni_conf_dir) {
        ensure!(
            directory.starts_with('/'),
            "invalid directory {directory:?}: use an absolute path"
        );
    }
    args.api_server.as_deref().map(parse_server).transpose()?;

    Ok(Options {
        image: flags.image.clone(),
        secret: flags.secret.clone(),
        range: flags.ipalloc_range.clone(),
        ipv6_prefix: flags.ipv6_prefix.clone(),
        is_ipv6_only: flags.ipv6_only,
        api_server: args.api_server.clone(),
        cni_bin_dir: flags.cni_bin_dir.clone(),
        cni_conf_dir: flags.cni_conf_dir.clone(),
    })
}

/// Reads the cluster's current objects from standard input. Returns `None` if there is no input and
/// none is needed.
fn read_input(is_needed: bool) -> anyhow::Result<Option<Live>> {
    let input = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    if !is_needed && input.is_terminal() {
        return Ok(None);
    }
    if !is_needed
        && poll(
            &mut [PollFd::new(&input, PollFlags::IN)],
            Some(&INPUT_TIMEOUT),
        )? == 0
    {
        hints::warn(["standard input is silent, so this manifest is for a new cluster; use --replace to wait".to_owned()]);
        return Ok(None);
    }

    let mut bytes = Vec::new();
    linux::system::file::read_into(&input, INPUT_BYTES_MAX, &mut bytes)
        .context("reading standard input")?;
    let text = platform::text::decode(&bytes).context("reading standard input")?;
    let is_given = is_needed || !text.trim().is_empty();
    Ok(is_given.then(|| Live::parse(&text)).transpose()?)
}

/// Fails if the pods would refuse the settings that they inherit.
fn check_settings(live: &Live) -> Outcome {
    let arguments = manifest::daemon_arguments(live).map_err(anyhow::Error::from)?;
    let invocation = parse_daemon(arguments, &|_| None)?;
    if let Verb::Daemon(args) = &invocation.verb {
        config::check::refuse_invalid_flags(args, &config::Options::new(args, &invocation.given))?;
        crate::lifecycle::launch::warn_of_flags(args, true);
        super::policy::check(&args.policy)?;
    }
    Ok(())
}
