//! The names of a Nomad allocation. Its container id is a UUID, but Nomad 1.9.4 and later also pass its job in `CNI_ARGS`.

use super::config::Arguments;

/// How many characters of an allocation's id Nomad shows.
const SHORT_ID_CHARS: usize = 8;

/// An allocation of a task group.
pub(super) struct Allocation {
    /// `JOB-GROUP`, as Nomad names a group's service, and `.NAMESPACE` outside the default namespace. All allocations of
    /// a group share it. `GROUP.JOB` would be looked up in the public DNS first, where `web.shop` may exist.
    pub(super) dns_name: String,
    /// `JOB-GROUP-ID`, for `weft ps`.
    pub(super) name: String,
}

impl Allocation {
    pub(super) fn of(arguments: &Arguments, id: &str) -> Option<Self> {
        let job = label(&arguments.get("NOMAD_JOB_ID")?);
        let group = format!("{job}-{}", label(&arguments.get("NOMAD_GROUP_NAME")?));
        let namespace = arguments.get("NOMAD_NAMESPACE");
        let dns_name = match namespace.filter(|name| name != "default") {
            Some(namespace) => format!("{group}.{}", label(&namespace)),
            None => group.clone(),
        };
        let name = format!("{group}-{id:.SHORT_ID_CHARS$}");
        Some(Self { dns_name, name })
    }
}

/// Replaces what a host name cannot contain.
fn label(text: &str) -> String {
    text.to_ascii_lowercase()
        .replace(|character: char| !character.is_ascii_alphanumeric(), "-")
}
