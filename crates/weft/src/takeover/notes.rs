//! What a takeover tells the operator besides its steps: what it has found, what it keeps, and what it leaves to them.

use std::path::Path;

use host::service_unit::Role;
use linux::weave::Switch;
use wire::PeerName;
use wire::ipam::stored::Database;

use super::plan::OldUnit;
use crate::base::systemd;
use crate::weave_net::router::Router;
use crate::weave_net::units::Unit;

const CNI_FILES: [&str; 4] = [
    "/etc/cni/net.d/10-weave.conflist",
    "/etc/cni/net.d/10-weave.conf",
    "/opt/cni/bin/weave-net",
    "/opt/cni/bin/weave-ipam",
];

/// Describes Weave Net on this host.
pub(super) fn summary(
    name: PeerName,
    router: Option<&Router>,
    path: &Path,
    database: &Database,
    switch: Option<&Switch>,
    units: &[OldUnit],
) -> String {
    let router = match router.map(|router| &router.container) {
        Some(Some(container)) => format!("container {}", container.name),
        Some(None) => "a process".to_owned(),
        None => "none".to_owned(),
    };
    let switch = switch.map_or_else(|| "none".to_owned(), describe_switch);
    let addresses: usize = database.owned.values().map(|held| held.cidrs.len()).sum();

    let mut text = format!(
        "Weave Net on this host:\n  peer      {name}\n  router    {router}\n  bridge    {switch}\n  database  {}, {addresses} in use",
        path.display()
    );
    for OldUnit { name, dependents } in units {
        text += &format!("\n  unit      {name}");
        if !dependents.is_empty() {
            text += &format!(", needed by {}", dependents.join(", "));
        }
    }
    text
}

fn describe_switch(switch: &Switch) -> String {
    let kind = match &switch.datapath {
        None => "bridge",
        Some(_) if switch.is_datapath() => "fastdp",
        Some(_) => "bridged_fastdp",
    };
    format!("{} ({kind}), {} attached", switch.name, switch.ports.len())
}

/// Says that Docker's group may control Weft.
pub(super) fn control_group(group: &str) -> String {
    format!(
        "Members of the group {group} can still use the commands, except those that start or stop the daemon (control-group). Access to Docker already amounts to root."
    )
}

/// Returns the limits of a takeover that starts Weft by its own settings file.
pub(super) fn of_settings(
    router: Option<&Router>,
    has_password: bool,
    units: &[Unit],
) -> Vec<String> {
    let mut notes = Vec::new();
    if router.is_none() {
        notes.push("The router's launch flags are unknown: settings that are not listed have their defaults.".to_owned());
        if !has_password {
            notes.push("No passphrase is known, so nothing is encrypted: give --password-file if the network has one.".to_owned());
        }
    }

    if !systemd::is_usable() {
        notes.push("systemd does not manage Weft here: have your init system run 'weft launch' at boot, in place of Weave Net.".to_owned());
    } else if let Err(error) = systemd::check_service() {
        notes.push(format!("Weft will not start at boot, because {error}; 'weft init' installs the service afterwards."));
    }

    for unit in units {
        let name = &unit.name;
        if let (Some(script), Some(command)) = (unit.launch_script(), unit.weave_net_command()) {
            let command = command.display();
            notes.push(format!("{name} launches Weave Net in {script}, which will fail beside Weft: replace {command} with a link to Weft."));
        }
    }
    notes
}

/// Returns the limits of any migration.
pub(super) fn of_host(switch: Option<&Switch>, units: &[Unit]) -> Vec<String> {
    let mut notes = Vec::new();
    for unit in units {
        let uses = [(Role::StartRouter, "starts"), (Role::Follow, "follows")];
        for (role, verb) in uses {
            if let Some(script) = unit.script_with(role) {
                notes.push(format!("{} {verb} Weave Net's router in {script}: remove that command from the script.", unit.name));
            }
        }
    }

    if switch.is_some_and(Switch::is_datapath) {
        notes.push(
            "Weave Net has no bridge here, so containers are moved to a new one. They briefly \
             lose packets, even among each other, and routes that were added to Weave Net's \
             interface by hand are lost."
                .to_owned(),
        );
    }

    let cni = Vec::from_iter(
        CNI_FILES
            .into_iter()
            .filter(|file| Path::new(file).exists()),
    );
    if !cni.is_empty() {
        notes.push(format!("Weave Net's CNI files stay in place ({}): run 'weft setup-cni' to replace the plugins.", cni.join(", ")));
    }
    notes
}
