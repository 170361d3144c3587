//! Checks an endpoint while no daemon responds.

use api::v1::endpoint::{Checked, Endpoint, Id, Interface, Route};
use linux::container::attachments::{Attachment, find_offline};
use linux::netns::Netns;

/// Describes an endpoint from the kernel alone, as the daemon would for CHECK.
pub(super) fn check(id: &Id, netns: Netns) -> anyhow::Result<Checked> {
    let owner = host::ManagedId::new(&id.runtime, &id.network, &id.container, &id.interface)?;
    let mut checked = Checked {
        endpoint: Endpoint::default(),
        problems: Vec::new(),
        routes: Vec::new(),
        requested_gateway: None,
        requested_routes: Vec::new(),
    };
    let Some(attachment) = find_offline(&owner, netns)? else {
        return Ok(checked);
    };

    let routes = attachment.routes()?.into_iter().map(|route| Route {
        destination: route.destination.to_string(),
        gateway: route.gateway.map(|gateway| gateway.to_string()),
        ..Route::default()
    });
    checked.routes = routes.collect();
    checked.problems = problems(&attachment, &id.interface);
    checked.endpoint.addresses = attachment
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    checked.endpoint.interface = Some(Interface {
        name: attachment.interface,
        host_name: attachment.port.name,
        host_mac: None,
        mac: attachment.mac.to_string(),
        mtu_bytes: attachment.mtu_bytes,
        routes: Vec::new(),
    });
    Ok(checked)
}

/// Describes what is wrong with an attachment whose interface should be called `name`.
fn problems(attachment: &Attachment, name: &str) -> Vec<String> {
    let port = &attachment.port;
    let mut problems = Vec::new();
    if attachment.interface != name {
        problems.push(format!(
            "interface {name} is now called {}",
            attachment.interface
        ));
    }
    if !attachment.is_up {
        problems.push(format!("interface {name} is down"));
    }
    if !port.up || port.master.is_none() {
        problems.push(format!(
            "host interface {} is down or not on the bridge",
            port.name
        ));
    }
    problems
}
