//! What programs see in a world: the probes of a check, and their results in words that are the same in all worlds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use super::agent::{GROUP, NOTHING, OUTSIDE, OUTSIDE_V6, PORT};
use super::case::Check;
use super::survey::{Member, Survey, request};
use super::world::HOST;
use crate::Outcome;
use crate::polling::in_parallel;

/// The result of each probe, by its description. A probe that is missing has the result [`NOTHING`].
pub(super) type Observations = BTreeMap<String, String>;

/// How a result is made comparable.
#[derive(Clone, Copy)]
enum Form {
    Verbatim,
    /// Its addresses become labels.
    Labelled,
    /// The same, and its order does not matter.
    Set,
}

struct Probe {
    description: String,
    request: String,
    form: Form,
}

/// The probes of a check, by the socket of the agent that makes them.
struct Plan<'a> {
    survey: &'a Survey<'a>,
    probes: BTreeMap<PathBuf, Vec<Probe>>,
}

/// Makes all probes of a check at the same time.
pub(super) fn observe(survey: &Survey<'_>, check: &Check) -> Outcome<Observations> {
    prepare(survey)?;

    let mut plan = Plan {
        survey,
        probes: BTreeMap::new(),
    };
    let mut observations = Observations::new();
    for member in &survey.members {
        observations.extend(describe(survey, member));
        plan.add_routes(member);
        plan.add_names(member, check);
        plan.add_connections(member);
        plan.add_published_ports(member);
    }

    let results = in_parallel(&plan.probes, |(socket, probes)| {
        let requests = probes.iter().map(|probe| probe.request.as_str());
        request(socket, &Vec::from_iter(requests))
    });
    for (probes, results) in plan.probes.values().zip(results) {
        for (probe, result) in probes.iter().zip(results?) {
            let result = match probe.form {
                Form::Verbatim => result,
                Form::Labelled => survey.relabel(&result).join(" "),
                Form::Set => Vec::from_iter(BTreeSet::from_iter(survey.relabel(&result))).join(" "),
            };
            // Of several probes with one description, any success counts.
            if result != NOTHING {
                observations.insert(probe.description.clone(), result);
            }
        }
    }
    Ok(observations)
}

/// Has the containers join the multicast group, and gives the LAN a route to each, which their hosts must not honour.
fn prepare(survey: &Survey<'_>) -> Outcome<()> {
    let mut script = "sh ip -4 route flush proto 77; ip -6 route flush proto 77".to_owned();
    for member in &survey.members {
        request(&member.socket, &["join"])?;
        let listed = member.addresses.values().copied();
        for address in listed.chain(survey.unlisted(member)) {
            let host = &member.machine.addresses[usize::from(address.is_ipv6())];
            script += &format!("; ip route replace {address} via {host} proto 77");
        }
    }
    request(&survey.world.lan, &[&script]).map(drop)
}

/// Returns what needs no probe: a container's interfaces, and its ports as `inspect` shows them.
fn describe(survey: &Survey<'_>, member: &Member<'_>) -> Observations {
    let name = &member.name;
    let mut seen = Observations::new();
    for own in &member.assigned {
        let label = survey.relabel(&own.address.to_string()).concat();
        // The runtimes number the interfaces in a random order.
        let interface = own.interface.trim_end_matches(char::is_numeric).to_owned();
        seen.insert(format!("{name}: the interface of {label}"), interface);
        seen.insert(format!("{name}: the MTU of {label}"), own.mtu.clone());
    }

    let mut ports = BTreeSet::from_iter(member.exposed.iter().cloned());
    for binding in &member.bindings {
        let host = format!("{}:{}", binding.host_address, binding.label());
        ports.insert(format!("{host}->{}", binding.target));
    }
    let ports = Vec::from_iter(ports).join(" ");
    seen.insert(format!("{name}: the listed ports"), ports);
    seen
}

impl Plan<'_> {
    fn add(&mut self, socket: &Path, description: String, request: String, form: Form) {
        let probes = self.probes.entry(socket.to_owned()).or_default();
        probes.push(Probe {
            description,
            request,
            form,
        });
    }

    fn add_own(&mut self, member: &Member<'_>, what: &str, request: String, form: Form) {
        let description = format!("{}: {what}", member.name);
        self.add(&member.socket, description, request, form);
    }

    fn add_routes(&mut self, member: &Member<'_>) {
        let host = &member.machine.addresses[0];
        for (what, request) in [
            ("the default route at its start", "start".to_owned()),
            ("the default route", format!("source {OUTSIDE}")),
            ("the default route of IPv6", format!("source {OUTSIDE_V6}")),
            ("the way out", format!("tcp {OUTSIDE}:{PORT}")),
            ("the way out by UDP", format!("udp {OUTSIDE}:{PORT}")),
            ("the way out by IPv6", format!("tcp [{OUTSIDE_V6}]:{PORT}")),
            ("a service of its host", format!("tcp {host}:{PORT}")),
            ("multicast", format!("call {GROUP}")),
            ("broadcast", "call 255.255.255.255".to_owned()),
        ] {
            self.add_own(member, what, request, Form::Labelled);
        }
    }

    fn add_names(&mut self, member: &Member<'_>, check: &Check) {
        let members = &self.survey.members;
        let mut names = BTreeSet::from(["www.example.com"]);
        names.extend(check.names.iter().map(String::as_str));
        for other in members {
            names.extend(other.dns_names.iter().map(String::as_str));
        }
        for name in names {
            let request = format!("lookup {name}");
            self.add_own(member, &format!("the name {name}"), request, Form::Set);
        }

        for (label, address) in members.iter().flat_map(|other| &other.addresses) {
            let request =
                format!("sh timeout 2 nslookup {address} | sed -n 's/.*name = //p' | head -n 1");
            let what = format!("the reverse name of {label}");
            self.add_own(member, &what, request, Form::Verbatim);
        }
        // With several networks, `/etc/hosts` has their addresses in a random order.
        let ipv4 = member.addresses.values().filter(|own| own.is_ipv4());
        if ipv4.count() == 1 {
            let request = "sh hostname -i".to_owned();
            self.add_own(member, "its host name", request, Form::Set);
        }

        for (container, script) in &check.scripts {
            if *container == member.name {
                self.add_own(member, script, format!("sh {script}"), Form::Verbatim);
            }
        }
    }

    /// Adds the connections to each address of a container.
    fn add_connections(&mut self, server: &Member<'_>) {
        let survey = self.survey;
        let tcp = |address: IpAddr| format!("tcp {}", SocketAddr::new(address, PORT));
        let listed = server.addresses.iter();
        let listed = listed.map(|(label, address)| (label.clone(), *address));
        let unlisted = survey.unlisted(server).into_iter();
        let unlisted = unlisted.map(|address| (format!("{}@unlisted", server.name), address));

        for (label, address) in listed.chain(unlisted) {
            let what = format!("a connection to {label}");
            for client in &survey.members {
                // A shared network namespace has the address too.
                if client.assigned.iter().all(|own| own.address != address) {
                    self.add_own(client, &what, tcp(address), Form::Labelled);
                }
            }
            let lan = &survey.world.lan;
            self.add(
                lan,
                format!("the LAN: {what}"),
                tcp(address),
                Form::Labelled,
            );
        }

        let host = server.machine.mail.join(HOST);
        for (label, address) in &server.addresses {
            let what = format!("its host: a connection to {label}");
            self.add(&host, what, tcp(*address), Form::Labelled);
        }
    }

    fn add_published_ports(&mut self, server: &Member<'_>) {
        let survey = self.survey;
        let [ipv4, ipv6] = &server.machine.addresses;
        let host = server.machine.mail.join(HOST);
        let mut clients = vec![
            ("the LAN", &survey.world.lan, ipv4.clone()),
            ("the LAN by IPv6", &survey.world.lan, format!("[{ipv6}]")),
            ("its host", &host, ipv4.clone()),
            ("its host by loopback", &host, "127.0.0.1".to_owned()),
        ];
        for client in &survey.members {
            clients.push((&client.name, &client.socket, ipv4.clone()));
        }

        for binding in &server.bindings {
            let protocol = binding.target.rsplit('/').next().unwrap_or_default();
            let scope = match binding.host_address.as_str() {
                "" | "0.0.0.0" | "::" => "",
                _ => "private ",
            };
            let port = binding.label();
            let what = format!("{scope}{protocol} port {port} of {}", server.name);
            for (client, socket, address) in &clients {
                let request = format!("{protocol} {address}:{}", binding.host_port);
                self.add(socket, format!("{client}: {what}"), request, Form::Labelled);
            }
        }
    }
}
