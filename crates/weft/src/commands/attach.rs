//! Verbs about this host's containers and addresses: attach, detach, claim, expose, hide, ps, ipv6-prefix.

use std::net::IpAddr;

use api::v1::{
    Addresses, AttachRequest, Attachment, ClaimRequest, DetachRequest, ExposeRequest, HideRequest,
    Status, Target,
};
use wire::{Cidr, Ipv6Prefix};

use super::access;
use crate::base::argv0::CalledAs;
use crate::base::error::UsageError;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::base::output::is_terminal;
use crate::cli::args::{
    AttachArgs, ClaimArgs, DetachArgs, ExposeArgs, HideArgs, PsArgs, TargetFlags,
};
use crate::client::{ADDRESSES, Client};

pub(crate) fn attach(client: &Client, args: AttachArgs) -> Outcome {
    let names = args.names;
    let (target, addresses) = target_and_addresses(&args.target, args.words)?;
    warn_of_reserved(&addresses);
    let policy = args.policy.keys();
    if !policy.is_empty() {
        super::policy::require_enforcement(client)?;
    }

    let request = AttachRequest {
        policy,
        target,
        addresses,
        multicast: !args.no_multicast_route,
        wait: args.wait.wait,
        interface: None,
        without_dns: names.without_dns,
        hosts: (names.rewrite_hosts || !names.add_host.is_empty()).then_some(names.add_host),
    };
    let mut response = request_change(
        client,
        ADDRESSES,
        "/v1/attach",
        &request,
        &request.addresses,
    )?;

    if !request.policy.is_empty() {
        let warning = super::policy::bypass_warning(client, &response.addresses);
        response.warnings.extend(warning);
    }
    show_change(client, response)
}

pub(crate) fn detach(client: &Client, args: DetachArgs) -> Outcome {
    let (target, addresses) = target_and_addresses(&args.target, args.words)?;
    let request = DetachRequest {
        target,
        addresses,
        interface: None,
    };
    change(
        client,
        "the container to be detached",
        "/v1/detach",
        &request,
        &request.addresses,
    )
}

pub(crate) fn claim(client: &Client, args: ClaimArgs) -> Outcome {
    let (target, addresses) = target_and_addresses(&args.target, args.words)?;
    if addresses.is_empty() {
        return Err(UsageError::Missing("address".to_owned()).into());
    }
    warn_of_reserved(&addresses);
    let request = ClaimRequest {
        target,
        addresses,
        wait: args.wait.wait,
    };
    change(client, ADDRESSES, "/v1/claim", &request, &request.addresses)
}

pub(crate) fn expose(client: &Client, args: ExposeArgs) -> Outcome {
    if let Some(network) = access::network_in(&args.addresses) {
        return access::expose(client, network, &args);
    }
    warn_of_reserved(&args.addresses);
    let request = ExposeRequest {
        hostname: client.qualified(args.hostname)?,
        addresses: args.addresses,
        masquerade: !args.without_masquerade,
        open: client.program == CalledAs::Weave,
        wait: args.wait.wait,
    };
    change(
        client,
        ADDRESSES,
        "/v1/expose",
        &request,
        &request.addresses,
    )
}

pub(crate) fn hide(client: &Client, args: HideArgs) -> Outcome {
    if let Some(network) = access::network_in(&args.addresses) {
        return access::hide(client, network);
    }
    let request = HideRequest {
        addresses: args.addresses,
    };
    change(
        client,
        "the host to be hidden",
        "/v1/hide",
        &request,
        &request.addresses,
    )
}

pub(crate) fn ps(client: &Client, args: &PsArgs) -> Outcome {
    let containers = args
        .containers
        .iter()
        .map(|text| ("container", text.clone()));
    let namespaces = args.netns.iter().map(|text| ("netns", absolute(text)));
    let processes = args.pid.iter().map(|pid| ("pid", pid.to_string()));
    let wanted: Vec<(&str, String)> = containers.chain(namespaces).chain(processes).collect();
    let wanted = wanted.iter().map(|(kind, text)| (*kind, text.as_str()));
    let names = (client.json || is_terminal()).then_some(("names", "true"));
    let query = api::url::encode_form(wanted.chain(names));

    let asks_docker = !args.containers.is_empty();
    let requester = if asks_docker {
        client.waiting("Docker")
    } else {
        *client
    };
    let mut listed: Vec<Attachment> = requester.get_json(&format!("/v1/ps?{query}"))?;
    for attachment in &mut listed {
        hide_derived_ipv6(client, &mut attachment.addresses);
    }

    if is_terminal() {
        client.say(&listed, &table(&listed))
    } else {
        client.say(&listed, &listed.iter().map(line).collect::<String>())
    }
}

/// Prints a random unique local prefix.
pub(crate) fn ipv6_prefix(client: &Client) -> Outcome {
    let mut id = [0; 5];
    rustix::rand::getrandom(&mut id, rustix::rand::GetRandomFlags::empty())
        .map_err(anyhow::Error::from)?;
    let prefix = Ipv6Prefix::unique_local(id).to_string();
    client.say(
        &serde_json::json!({ "prefix": prefix }),
        &format!("{prefix}\n"),
    )
}

/// Removes the IPv6 addresses that are derived from IPv4 ones if the program is called as `weave`,
/// because scripts for Weave Net expect no IPv6 addresses.
fn hide_derived_ipv6(client: &Client, addresses: &mut Vec<String>) {
    if client.program == CalledAs::Weave {
        let ipv4 = Vec::from_iter(
            addresses
                .iter()
                .filter_map(|text| text.parse::<wire::Ipv4Cidr>().ok()),
        );
        let is_derived = |cidr: Cidr| {
            cidr.is_ipv6()
                && ipv4
                    .iter()
                    .any(|ipv4| cidr.stands_for(ipv4.address().into()))
        };
        addresses.retain(|text| !text.parse().is_ok_and(is_derived));
    }
}

/// Formats the attachments as a table for a terminal.
fn table(listed: &[Attachment]) -> String {
    let row = |attachment: &Attachment| {
        vec![
            attachment.id.clone(),
            attachment.name.clone().unwrap_or_default(),
            attachment.mac.clone(),
            attachment.addresses.join(" "),
        ]
    };
    report::table::table(
        &["ID", "NAME", "MAC", "ADDRESSES"],
        listed.iter().map(row),
        usize::MAX,
    )
}

/// Formats `id mac address…`, or an empty line for a container that is not attached.
fn line(attachment: &Attachment) -> String {
    if attachment.mac.is_empty() {
        return "\n".to_owned();
    }
    let mut words = vec![attachment.id.clone(), attachment.mac.clone()];
    words.extend(attachment.addresses.iter().cloned());
    words.join(" ") + "\n"
}

/// Splits the arguments into the target and the addresses. Without `--netns` or `--pid`, the last one is a container.
fn target_and_addresses(
    flags: &TargetFlags,
    mut words: Vec<String>,
) -> Result<(Target, Vec<String>), UsageError> {
    let target = match target(flags) {
        Some(target) => target,
        None => match words.pop() {
            Some(last) if !is_address(&last) => Target::Container(last),
            _ => return Err(UsageError::Missing("container".to_owned())),
        },
    };
    Ok((target, words))
}

/// Returns the target that `--netns` or `--pid` names, or `None` if it has to be a container.
pub(crate) fn target(flags: &TargetFlags) -> Option<Target> {
    match &flags.netns {
        Some(text) => Some(Target::Netns(absolute(text))),
        None => flags.pid.map(Target::Pid),
    }
}

fn is_address(text: &str) -> bool {
    let has_mark = text.contains('/') || text.starts_with("net:") || text.starts_with("ip:");
    has_mark || text.parse::<IpAddr>().is_ok()
}

/// Makes a path absolute, because the daemon has its own working directory. A namespace name is left as it is.
fn absolute(text: &str) -> String {
    if !text.contains('/') {
        return text.to_owned();
    }
    match std::path::absolute(text) {
        Ok(path) => path.to_string_lossy().into_owned(),
        Err(_) => text.to_owned(),
    }
}

/// Warns of the first and the last address of a subnet. They are accepted, as in Weave Net, but rarely meant.
fn warn_of_reserved(addresses: &[String]) {
    hints::warn(addresses.iter().filter_map(|text| {
        let cidr: Cidr = text.trim_start_matches("ip:").parse().ok()?;
        let IpAddr::V4(address) = cidr.address() else {
            return None;
        };
        // A /31 or /32 has no reserved addresses.
        let host_bits = u32::MAX
            .checked_shr(cidr.prefix_len().into())
            .filter(|bits| *bits > 1)?;
        match address.to_bits() & host_bits {
            0 => Some(format!(
                "{cidr} is the network address of its subnet; did you mean net:{cidr}?"
            )),
            last if last == host_bits => Some(format!(
                "{cidr} is the broadcast address of its subnet, so other containers cannot reach it"
            )),
            _ => None,
        }
    }));
}

/// Refuses an address without a prefix length, and suggests a length: that of the default subnet,
/// if the address is in it.
fn refuse_missing_prefix_len(client: &Client, addresses: &[String]) -> Outcome {
    let bare = addresses.iter().find_map(|text| {
        let address = text.trim_start_matches("ip:").trim_start_matches("net:");
        Some((text, address.parse::<IpAddr>().ok()?))
    });
    let Some((text, address)) = bare else {
        return Ok(());
    };

    let program = client.program;
    let ipv6_range = || {
        client
            .get_json::<Status>("/v1/status")
            .ok()?
            .ipam?
            .ipv6_range
    };
    if address.is_ipv6() && ipv6_range().is_none() {
        let message =
            format!("{program}: address {text} is IPv6; only IPv4 addresses are supported");
        return Err(Failure::exit(1, message));
    }

    let default = client.get_if_there("/ipinfo/defaultsubnet")?;
    let default = default.and_then(|subnet| subnet.trim().parse::<Cidr>().ok());
    let default = default.filter(|subnet| subnet.contains(address) && !text.starts_with("net:"));
    let hint = match default {
        Some(subnet) => format!(
            "add the prefix length of the default subnet: {text}/{}",
            subnet.prefix_len()
        ),
        None if address.is_ipv6() => {
            format!("add 96 plus the prefix length of its IPv4 subnet, as in {text}/108")
        }
        None => format!("add the prefix length of its subnet, as in {text}/24"),
    };
    let hint = hints::line(&hint);
    let message = format!("{program}: address {text} has no prefix length\n{hint}");
    Err(Failure::exit(1, message))
}

/// Sends a request that adds or removes addresses, and prints them without their prefix lengths, as Weave Net does.
fn change(
    client: &Client,
    awaited: &'static str,
    path: &str,
    request: &impl serde::Serialize,
    asked: &[String],
) -> Outcome {
    show_change(
        client,
        request_change(client, awaited, path, request, asked)?,
    )
}

/// Posts an address change to the daemon. `asked` has the addresses as typed, and `awaited` says
/// what a slow request waits for.
fn request_change(
    client: &Client,
    awaited: &'static str,
    path: &str,
    request: &impl serde::Serialize,
    asked: &[String],
) -> Result<Addresses, Failure> {
    refuse_missing_prefix_len(client, asked)?;
    client.waiting(awaited).post_json(path, request)
}

/// Prints the daemon's warnings, and the addresses without their prefix lengths.
fn show_change(client: &Client, mut response: Addresses) -> Outcome {
    hide_derived_ipv6(client, &mut response.addresses);
    for warning in &response.warnings {
        eprintln!("WARNING: {warning}");
    }

    let bare: Vec<&str> = response
        .addresses
        .iter()
        .map(|text| text.split('/').next().unwrap_or(text))
        .collect();
    client.say(&response, &format!("{}\n", bare.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::argv0::CalledAs;
    use crate::cli::args::Verb;
    use crate::cli::args::parse::{Invocation, parse};

    fn split(line: &[&str]) -> Result<(Target, Vec<String>), UsageError> {
        let line = [&["detach"], line].concat();
        let line: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        match parse(CalledAs::Weft, &line, &|_| None) {
            Ok(Invocation {
                verb: Verb::Detach(args),
                ..
            }) => target_and_addresses(&args.target, args.words),
            Ok(_) => panic!("another verb"),
            Err(wrong) => Err(wrong.mistake),
        }
    }

    #[test]
    fn the_last_word_is_the_container() {
        let (target, addresses) = split(&["10.2.1.1/24", "web"]).expect("valid");
        assert_eq!(target, Target::Container("web".into()));
        assert_eq!(addresses, ["10.2.1.1/24"]);
        for words in [&["10.2.1.1/24"][..], &[]] {
            let mistake = split(words).expect_err("no container");
            assert_eq!(mistake, UsageError::Missing("container".into()));
        }
    }

    #[test]
    fn with_netns_or_pid_all_arguments_are_addresses() {
        let (target, addresses) = split(&["--netns", "c1", "10.2.1.1/24"]).expect("valid");
        assert_eq!(target, Target::Netns("c1".into()));
        assert_eq!(addresses, ["10.2.1.1/24"]);
        let (target, _) = split(&["10.2.1.1/24", "--pid", "7"]).expect("valid");
        assert_eq!(target, Target::Pid(7));
        let mistake = split(&["--pid", "x"]).expect_err("no number");
        assert!(matches!(mistake, UsageError::Number { .. }), "{mistake:?}");
        let mistake = split(&["--pid", "7", "--netns", "c1"]).expect_err("two");
        assert!(matches!(mistake, UsageError::Conflict(_)), "{mistake:?}");
    }

    #[test]
    fn lines_of_ps_are_id_mac_and_addresses() {
        let mut attachment = Attachment {
            id: "abc".into(),
            name: None,
            mac: "02:00:00:00:00:01".into(),
            addresses: vec!["10.2.1.1/24".into(), "10.2.2.1/24".into()],
        };
        assert_eq!(
            line(&attachment),
            "abc 02:00:00:00:00:01 10.2.1.1/24 10.2.2.1/24\n"
        );
        attachment.mac.clear();
        assert_eq!(line(&attachment), "\n");
    }
}
