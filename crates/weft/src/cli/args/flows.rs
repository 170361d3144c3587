//! Arguments of `flows` (docs/flows.md).

use clap::Args;

pub(super) const EXAMPLES: &str = "\
Examples:
  weft flows --since 1h
  weft flows db --blocked
  weft flows shop/                   the pods of a Kubernetes namespace
  weft flows --suggest db            rules that allow what db was seen to do
  weft flows --follow --json         one line for each change, for a log shipper
  weft flows --graph > flows.svg

Each host counts only if it was launched with --flows.";

#[derive(Args)]
pub(crate) struct FlowsArgs {
    /// Show only the flows of this container, pod (NAMESPACE/NAME), namespace (NAMESPACE/), Node, domain or address.
    #[arg(value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Show only the flows that were active in this time, such as 10m or 2d; their counts cover whole hours [default: all].
    #[arg(long, value_name = "DURATION")]
    pub(crate) since: Option<String>,
    /// Show only what policy blocked or would block.
    #[arg(long)]
    pub(crate) blocked: bool,
    /// Ask no other host.
    #[arg(long)]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) output: FlowsOutput,
}

#[derive(Args)]
#[group(multiple = false)]
pub(crate) struct FlowsOutput {
    /// Print the rules, or the NetworkPolicy, that allow the observed connections of this container or pod [default: none].
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "blocked"])]
    pub(crate) suggest: Option<String>,
    /// Keep printing the flows that change, every five seconds.
    #[arg(long, conflicts_with = "since")]
    pub(crate) follow: bool,
    /// Print an SVG image, which a browser opens.
    #[arg(long)]
    pub(crate) graph: bool,
}
