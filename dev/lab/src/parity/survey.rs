//! What a world has at one moment: its running containers, and whose each address is.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::net::{IpAddr, Shutdown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::agent::{OUTSIDE, OUTSIDE_V6};
use super::world::{HOST, LAN, Machine, World};
use crate::Outcome;
use crate::polling::{LONG, try_for};

/// Prints `INTERFACE MTU ADDRESS` for each address that is neither loopback nor link-local.
const LIST_ADDRESSES: &str = r#"sh ip -o address | grep -vE ' lo |inet6 fe80|inet 169.254' | while read -r _ link _ address _; do echo $link $(cat /sys/class/net/$link/mtu) ${address%/*}; done"#;
/// Ports from here on are those that the runtime has chosen.
const FIRST_RANDOM_PORT: u16 = 32768;

/// An address of an interface.
pub(super) struct Assigned {
    pub(super) interface: String,
    pub(super) mtu: String,
    pub(super) address: IpAddr,
}

/// A published port.
pub(super) struct Binding {
    /// The container's port and its protocol, such as `80/tcp`.
    pub(super) target: String,
    pub(super) host_address: String,
    pub(super) host_port: u16,
}

impl Binding {
    /// Returns the host's port as all worlds have it.
    pub(super) fn label(&self) -> String {
        match self.host_port {
            FIRST_RANDOM_PORT.. => "random".to_owned(),
            port => port.to_string(),
        }
    }
}

/// A running container.
pub(super) struct Member<'a> {
    pub(super) name: String,
    pub(super) machine: &'a Machine,
    pub(super) socket: PathBuf,
    /// The addresses that `inspect` shows, by labels such as `web@shop` and `web@shop/v6`.
    pub(super) addresses: BTreeMap<String, IpAddr>,
    /// The addresses that it sees itself.
    pub(super) assigned: Vec<Assigned>,
    /// The names that `inspect` gives it on its networks.
    pub(super) dns_names: BTreeSet<String>,
    pub(super) bindings: Vec<Binding>,
    /// Its ports, whether they are published or not.
    pub(super) exposed: Vec<String>,
}

pub(super) struct Survey<'a> {
    pub(super) world: &'a World,
    pub(super) members: Vec<Member<'a>>,
    labels: BTreeMap<IpAddr, String>,
}

/// Has an agent carry out requests, and returns the result of each.
pub(super) fn request(socket: &Path, requests: &[&str]) -> Outcome<Vec<String>> {
    let exchange = || {
        let mut stream = UnixStream::connect(socket)?;
        stream.write_all(requests.join("\n").as_bytes())?;
        stream.shutdown(Shutdown::Write)?;
        io::read_to_string(stream)
    };
    // The program of a container may still be starting.
    let results = try_for(&socket.display().to_string(), LONG, || {
        exchange().map_err(|error| error.to_string())
    })?;
    Ok(results.lines().map(str::to_owned).collect())
}

impl<'a> Survey<'a> {
    pub(super) fn of(world: &'a World) -> Outcome<Self> {
        let mut members = Vec::new();
        let mut labels = BTreeMap::new();
        for machine in &world.machines {
            let described = machine.try_run(
                "running=$(docker ps -q); if [ -n \"$running\" ]; then docker inspect $running; else echo []; fi",
            )?;
            let described: Vec<Value> =
                serde_json::from_str(&described).map_err(|error| error.to_string())?;
            for description in &described {
                members.push(Member::new(machine, description)?);
            }

            let own = assigned(&machine.mail.join(HOST))?;
            labels.extend(own.iter().map(|own| (own.address, HOST.to_owned())));
        }

        members.sort_by(|one, other| one.name.cmp(&other.name));
        for member in &members {
            for (label, address) in &member.addresses {
                labels.insert(*address, label.clone());
            }
        }
        for member in &members {
            for own in &member.assigned {
                let unlisted = format!("{}@unlisted", member.name);
                labels.entry(own.address).or_insert(unlisted);
            }
        }
        for address in [OUTSIDE, OUTSIDE_V6, "192.168.77.1", "fd77::1"] {
            labels.insert(address.parse().expect("an address"), LAN.to_owned());
        }

        Ok(Self {
            world,
            members,
            labels,
        })
    }

    /// Replaces the addresses in a text with labels, which are the same in all worlds.
    pub(super) fn relabel(&self, text: &str) -> Vec<String> {
        let label = |word: &str| {
            let known = word.parse().ok().and_then(|word| self.labels.get(&word));
            known.map_or(word, String::as_str).to_owned()
        };
        text.split(' ').map(label).collect()
    }

    /// Returns a container's addresses that `inspect` shows for no container. Of those who share them, the first has them.
    pub(super) fn unlisted(&self, member: &Member<'_>) -> Vec<IpAddr> {
        let addresses = member.assigned.iter().map(|own| own.address);
        let label = format!("{}@unlisted", member.name);
        let is_unlisted = |address: &IpAddr| self.labels[address] == label;
        addresses.filter(is_unlisted).collect()
    }
}

impl<'a> Member<'a> {
    fn new(machine: &'a Machine, description: &Value) -> Outcome<Self> {
        let name = description["Config"]["Cmd"][0].as_str();
        let name = name.ok_or("a container has no command")?;
        let socket = machine.mail.join(name);
        let mut member = Self {
            name: name.to_owned(),
            machine,
            addresses: BTreeMap::new(),
            assigned: assigned(&socket)?,
            socket,
            dns_names: BTreeSet::new(),
            bindings: Vec::new(),
            exposed: Vec::new(),
        };

        let settings = &description["NetworkSettings"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let container_name = text(&description["Name"]).replace('/', "");
        for (network, endpoint) in settings["Networks"].as_object().into_iter().flatten() {
            for (field, suffix) in [("IPAddress", ""), ("GlobalIPv6Address", "/v6")] {
                if let Ok(address) = text(&endpoint[field]).parse() {
                    let label = format!("{name}@{network}{suffix}");
                    member.addresses.insert(label, address);
                }
            }
            let qualified = format!("{container_name}.{network}");
            member.dns_names.insert(qualified);
        }
        member.dns_names.insert(container_name);

        for (target, bindings) in settings["Ports"].as_object().into_iter().flatten() {
            member.exposed.push(target.clone());
            for binding in bindings.as_array().into_iter().flatten() {
                member.bindings.push(Binding {
                    target: target.clone(),
                    host_address: text(&binding["HostIp"]),
                    host_port: text(&binding["HostPort"]).parse().unwrap_or_default(),
                });
            }
        }
        Ok(member)
    }
}

fn assigned(socket: &Path) -> Outcome<Vec<Assigned>> {
    let listed = request(socket, &[LIST_ADDRESSES])?.concat();
    let words = Vec::from_iter(listed.split(' '));
    let parse = |[interface, mtu, address]: &[&str; 3]| {
        Ok(Assigned {
            interface: (*interface).to_owned(),
            mtu: (*mtu).to_owned(),
            address: address.parse().map_err(|_| listed.clone())?,
        })
    };
    words.as_chunks().0.iter().map(parse).collect()
}
