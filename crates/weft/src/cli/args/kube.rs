//! Arguments of `kube` (docs/kubernetes.md).

use clap::{Args, ValueEnum};

#[derive(Args)]
pub(crate) struct KubeArgs {
    /// What to do [default: run the daemon of this node].
    #[arg(value_enum)]
    pub(crate) action: Option<KubeAction>,
    /// Flags of the daemon.
    #[arg(last = true, value_name = "FLAG", hide = true)]
    pub(crate) daemon: Vec<String>,
    /// Address of the API server, HOST:PORT or https://HOST:PORT [default: the Service `kubernetes`].
    #[arg(long, value_name = "ADDRESS", env = "WEFT_KUBE_API")]
    pub(crate) api_server: Option<String>,
    /// With restore-weave, leave the policy rules to release-policy.
    #[arg(long, hide = true)]
    pub(crate) keep_policy: bool,
    #[command(flatten, next_help_heading = "Manifest")]
    pub(crate) manifest: ManifestFlags,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum KubeAction {
    /// Print the objects that run Weft, as YAML.
    Manifest,
    /// Succeed if this pod is ready; its readiness probe runs this.
    Ready,
    /// Give this node's state back to Weave Net; the manifest of --undo runs this.
    RestoreWeave,
    /// Remove the policy rules once Weave Net has its own; the manifest of --undo runs this.
    ReleasePolicy,
}

#[derive(Args, Default, PartialEq, Eq)]
pub(crate) struct ManifestFlags {
    /// Container image of Weft [default: that of the live DaemonSet, or that of this release].
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Encrypt traffic with the key `passphrase` of this Secret in kube-system.
    #[arg(long, value_name = "NAME")]
    pub(crate) secret: Option<String>,
    /// Run without encryption; a new cluster needs either this or --secret.
    #[arg(long)]
    pub(crate) no_encryption: bool,
    /// Range of the pods' addresses [default: 10.32.0.0/12].
    #[arg(long, value_name = "CIDR")]
    pub(crate) ipalloc_range: Option<String>,
    /// Also give the pods IPv6 addresses with this prefix [default: no IPv6].
    #[arg(long, value_name = "PREFIX")]
    pub(crate) ipv6_prefix: Option<String>,
    /// Give the pods no IPv4 addresses.
    #[arg(long)]
    pub(crate) ipv6_only: bool,
    /// Directory of CNI plugins on the nodes [default: /opt/cni/bin].
    #[arg(long, value_name = "DIR")]
    pub(crate) cni_bin_dir: Option<String>,
    /// Directory of CNI configurations on the nodes [default: /etc/cni/net.d].
    #[arg(long, value_name = "DIR")]
    pub(crate) cni_conf_dir: Option<String>,
    /// Read the live DaemonSet of Weave Net or Weft from standard input, and print its replacement [default: if there is input].
    #[arg(long)]
    pub(crate) replace: bool,
    /// Read Weave Net's saved DaemonSet from standard input, and print one that returns the nodes to it.
    #[arg(long)]
    pub(crate) undo: bool,
}
