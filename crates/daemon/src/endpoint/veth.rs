//! The kernel's side of an attachment. All of it blocks; different containers are served side by side.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use host::{DEFAULT_INTERFACE, EndpointId, IfaliasTag};
use linux::attach_config::{AttachConfig, PORT_PREFIX};
use linux::attachments::{Attachment, find_attachments};
use linux::netlink::{LinkProperty, Netlink};
use linux::netns::Identity;
use linux::sandbox_reconcile::Containers;
use rustix::fs::fstat;
use wire::Cidr;

use super::sandbox::OpenSandbox;
use crate::host::HostError;

/// How long the processes of a container that was started again are given to go.
const ENDING_LOOKS: u32 = 20;
const ENDING_PAUSE: Duration = Duration::from_millis(50);

/// The containers on one bridge.
#[derive(Debug, Clone)]
pub(super) struct Ports {
    /// Name of the bridge.
    pub(super) bridge: String,
    /// What each of them was given.
    pub(super) containers: Containers,
}

/// One attachment of the kernel with the label the user knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// How the user knows it.
    pub label: IfaliasTag,
    /// Which namespace it is in.
    pub netns: Identity,
    /// A process in it, if there is one.
    pub pid: Option<u32>,
    /// Hardware address.
    pub mac: String,
    /// Addresses.
    pub addresses: Vec<Cidr>,
}

impl Ports {
    /// Gives a namespace an interface and addresses. Returns warnings.
    pub(super) fn attach(
        &self,
        sandbox: &OpenSandbox,
        addresses: &[Cidr],
        multicast_route: bool,
    ) -> Result<Vec<String>, HostError> {
        let warnings = self.overlaps(addresses)?;
        let config = AttachConfig {
            addresses: addresses.to_vec(),
            multicast_route,
            ..self.config(sandbox)
        };
        let attached = sandbox.sandbox().attach(&self.containers, &config)?;
        let (label, mac) = (&sandbox.label, attached.mac);
        tracing::debug!(%label, %mac, created = attached.created, "plugged in");
        Ok(warnings)
    }

    /// Shows a namespace that an interface is on its way, while its address is waited for.
    pub(super) fn announce(&self, sandbox: &OpenSandbox) -> Result<(), HostError> {
        let config = self.config(sandbox);
        Ok(sandbox.sandbox().announce(&self.containers, &config)?)
    }

    /// Takes the interface away of somebody who gets no address and has none.
    pub(super) fn withdraw(sandbox: &OpenSandbox) -> Result<(), HostError> {
        Ok(sandbox.sandbox().withdraw(&sandbox.interface)?)
    }

    /// The interface without any address.
    fn config(&self, sandbox: &OpenSandbox) -> AttachConfig {
        let handle = fstat(sandbox.sandbox().netns()).expect("an open handle has a state");
        let interface = &sandbox.interface;
        let (id, spare_id) = port_ids(handle.st_ino, sandbox.pid, interface);
        AttachConfig {
            id,
            spare_id: Some(spare_id),
            label: Some(sandbox.label.clone()),
            interface: interface.clone(),
            bridge: self.bridge.clone(),
            mtu_bytes: None,
            addresses: Vec::new(),
            multicast_route: false,
            hairpin: true,
        }
    }

    fn overlaps(&self, addresses: &[Cidr]) -> Result<Vec<String>, HostError> {
        let mut warnings = Vec::new();
        for cidr in addresses {
            for route in linux::overlap::routes_overlapping(*cidr, &self.bridge)? {
                warnings.push(format!(
                    "address {cidr} overlaps with existing route {route} on host"
                ));
            }
        }
        Ok(warnings)
    }

    /// Takes addresses away, all if none are named, and the interface with the last one. Returns them.
    pub(super) fn detach(
        &self,
        sandbox: &OpenSandbox,
        addresses: Option<Vec<Cidr>>,
    ) -> Result<Vec<Cidr>, HostError> {
        let place = (&*sandbox.interface, Some(&sandbox.label));
        let mut sandbox = sandbox.sandbox();
        let addresses = match addresses {
            Some(addresses) => addresses,
            None => match sandbox.state(place.0)? {
                Some(state) => state.addresses,
                None => return Err(sandbox.absence(&self.containers, place.0, place.1).into()),
            },
        };
        sandbox.detach(&self.containers, place, &addresses)?;
        Ok(addresses)
    }

    /// What a holder no longer keeps is not put back on its interfaces.
    pub(super) fn release(&self, ident: &str, address: Option<Ipv4Addr>) {
        self.containers.release(ident, address.map(IpAddr::V4));
    }

    /// Takes for given what an attachment has that was there before us, of its addresses these.
    pub(super) fn adopt(&self, attachment: &Attachment, label: &IfaliasTag, addresses: Vec<Cidr>) {
        let Attachment {
            port, netns, id, ..
        } = attachment;
        let netns = (netns, *id);
        let own = EndpointId::parse(label.ident());
        // Its host end gets the name again that it has.
        let name = port.name.strip_prefix(PORT_PREFIX).unwrap_or(&port.name);
        let config = AttachConfig {
            id: name.to_owned(),
            spare_id: None,
            label: Some(label.clone()),
            interface: own.interface().unwrap_or(DEFAULT_INTERFACE).to_owned(),
            bridge: self.bridge.clone(),
            mtu_bytes: None,
            addresses,
            multicast_route: attachment.multicast_route,
            hairpin: true,
        };
        self.containers.adopt(port, netns, &config);
    }

    /// The addresses an occupant has on its interface; none when it is gone.
    pub(super) fn addresses(&self, sandbox: &OpenSandbox) -> Vec<Cidr> {
        let state = sandbox.sandbox().state(&sandbox.interface);
        state
            .ok()
            .flatten()
            .map(|s| s.addresses)
            .unwrap_or_default()
    }

    /// Whether somebody goes on in a namespace that a holder is attached in. One that nobody is in any more is
    /// gone, though the kernel may take seconds to remove its interfaces.
    pub(super) fn lives_on(&self, ident: &str) -> Result<bool, HostError> {
        let is_meant = |label: &IfaliasTag| label.ident() == ident;
        for _ in 0..ENDING_LOOKS {
            // To look for the namespaces of all is dear where there are many.
            if !labels()?.iter().any(is_meant) {
                return Ok(false);
            }
            let attached = self.attachments()?;
            let mut labels = attached.iter().filter_map(|a| a.port.label.as_ref());
            if !labels.any(is_meant) {
                return Ok(false);
            }
            std::thread::sleep(ENDING_PAUSE);
        }
        Ok(true)
    }

    /// Everything attached to the bridge.
    pub(super) fn attachments(&self) -> Result<Vec<Attachment>, HostError> {
        Ok(find_attachments(&self.bridge)?)
    }

    /// Everything attached to the bridge, as users know it.
    pub(super) fn found(&self) -> Result<Vec<Found>, HostError> {
        let found = self.attachments()?.into_iter();
        Ok(found.map(Found::from).collect())
    }
}

/// What the host end of an interface is named by, and what instead where that is taken: by the process for
/// `ethwe`, as in the original, which may have an older namesake.
fn port_ids(inode: u64, pid: Option<u32>, interface: &str) -> (String, String) {
    if interface != DEFAULT_INTERFACE {
        let mut hasher = DefaultHasher::new();
        (inode, interface).hash(&mut hasher);
        let own = format!("i{:06x}", hasher.finish() & 0x00ff_ffff);
        return (own.clone(), own);
    }
    // The last 24 bits tell all living namespaces apart.
    let own = format!("n{:06x}", inode & 0x00ff_ffff);
    (pid.map_or_else(|| own.clone(), |pid| pid.to_string()), own)
}

impl From<Attachment> for Found {
    fn from(attachment: Attachment) -> Self {
        Self {
            label: label_of(&attachment),
            netns: attachment.netns.identity(),
            pid: attachment.pid,
            mac: attachment.mac.to_string(),
            addresses: attachment.addresses,
        }
    }
}

/// Whose an attachment is; a guess where that was never written down.
pub(super) fn label_of(attachment: &Attachment) -> IfaliasTag {
    attachment.port.label.clone().unwrap_or_else(|| {
        let called = match attachment.pid {
            Some(pid) => format!("pid:{pid}"),
            None => attachment.netns.label().to_owned(),
        };
        IfaliasTag::new(&EndpointId::Namespace(attachment.id), &called)
    })
}

/// Writes down whose an attachment is.
pub(super) fn set_label(attachment: &Attachment, label: &IfaliasTag) -> Result<(), HostError> {
    let mut netlink = Netlink::open()?;
    Ok(netlink.change(&attachment.port, &[LinkProperty::IfaliasTag(label)])?)
}

/// Whose interfaces this host has.
pub(super) fn labels() -> Result<Vec<IfaliasTag>, HostError> {
    let links = Netlink::open()?.links()?.into_iter();
    Ok(links.filter_map(|link| link.label).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_end_is_named_by_the_process_or_by_what_no_other_shares() {
        let inode = 0x1_f000_0001;
        assert_eq!(
            port_ids(inode, Some(42), "ethwe"),
            ("42".to_owned(), "n000001".to_owned())
        );
        assert_eq!(port_ids(inode, None, "ethwe").0, "n000001");
        let second = port_ids(inode, Some(42), "eth1");
        assert_eq!(second, port_ids(inode, Some(43), "eth1"));
        assert_ne!(second.0, port_ids(inode, Some(42), "eth2").0);
        assert_ne!(second.0, port_ids(inode + 1, Some(42), "eth1").0);
        assert_eq!(second.0.len(), 7);
    }

    #[test]
    fn without_a_bridge_it_is_not_said_that_nobody_is_there() {
        let ports = Ports {
            bridge: "no-such-bridge".to_owned(),
            containers: Containers::default(),
        };
        let error = ports.found().expect_err("no bridge");
        assert!(matches!(error, HostError::Bridge(_)), "{error}");
    }
}
