//! `weft kube`: the program of the DaemonSet's pod, and the command that prints the manifest (docs/kubernetes.md).

mod manifest;
mod migration;
mod pod;
pub(crate) mod policy;
mod settings;

use crate::base::error::{Failure, Outcome};
use crate::base::privilege::need_root;
use crate::cli::args::kube::{KubeAction, KubeArgs, ManifestFlags};
use crate::client::Client;

pub(crate) use settings::node_root;

pub(crate) fn kube(client: &Client, args: &KubeArgs) -> Outcome {
    if args.action == Some(KubeAction::Manifest) {
        return manifest::print(client, args);
    }
    if args.manifest != ManifestFlags::default()
        || crate::base::variables::read("KUBERNETES_SERVICE_HOST").is_none()
    {
        let message =
            "'weft kube' is the program of Weft's pods: use 'weft kube manifest' to install them";
        return Err(Failure::exit(2, message));
    }

    need_root(client.program)?;
    match args.action {
        Some(KubeAction::RestoreWeave) => Ok(migration::restore_weave(args.keep_policy)?),
        Some(KubeAction::ReleasePolicy) => Ok(migration::release_policy()?),
        Some(KubeAction::Ready) if args.daemon == [kube::LIVENESS] => Ok(pod::check_alive()?),
        Some(KubeAction::Ready) => Ok(pod::check_ready()?),
        Some(KubeAction::Manifest) | None => pod::run(client.program, args),
    }
}
