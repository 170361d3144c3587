//! `weft client`: adds, lists and removes the WireGuard clients of this host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context as _, anyhow};
use api::v1::access::{Access, CLIENT_MTU_BYTES, Change, ClientServer, NewClient, ROUTE};
use api::v1::status::Status;
use daemon::cluster::resolve::split;
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use wire::Cidr;
use wireguard::keys::PrivateKey;

use super::access::change;
use crate::base::error::{Failure, Outcome, UsageError};
use crate::base::hints;
use crate::cli::args::access::{ClientAction, ClientArgs};
use crate::client::Client;
use crate::lifecycle::init::next_host::{is_private, own_addresses, public_addresses};

pub(crate) fn run(client: &Client, args: &ClientArgs) -> Outcome {
    let has_flags =
        !args.network.is_empty() || args.qr || args.endpoint.is_some() || args.public_key.is_some();
    let wrong = |message: &str| Err(UsageError::Other(message.to_owned()).into());
    match (args.action, &args.name) {
        (ClientAction::Add, _) if args.network.is_empty() => wrong("add needs --network NETWORK"),
        (ClientAction::Add, Some(_)) if args.qr && client.json => {
            wrong("--qr and --json exclude each other")
        }
        (ClientAction::Add, Some(name)) => add(client, name, args),
        (ClientAction::Remove | ClientAction::List, _) if has_flags => {
            wrong("only add takes flags")
        }
        (ClientAction::Add | ClientAction::Remove, None) => wrong("missing the client's NAME"),
        (ClientAction::Remove, Some(name)) => {
            let access = change(client, &Change::RemoveClient(name.clone()))?;
            client.say(&serde_json::json!({ "clients": access.clients }), "")
        }
        (ClientAction::List, Some(_)) => wrong("list takes no name"),
        (ClientAction::List, None) => list(client),
    }
}

fn list(client: &Client) -> Outcome {
    let Access { clients, .. } = client.get_json(ROUTE)?;
    let mut text = report::access::clients(&clients);
    for one in &clients {
        text.extend(
            one.problems
                .iter()
                .map(|problem| format!("{}: {problem}\n", one.name)),
        );
    }
    client.say(&serde_json::json!({ "clients": clients }), &text)
}

fn add(client: &Client, name: &str, args: &ClientArgs) -> Outcome {
    let status: Status = client.get_json("/v1/status")?;
    let (host, port) = match &args.endpoint {
        Some(typed) => split(typed).context("invalid --endpoint")?,
        None => (own_address(&status)?.to_string(), None),
    };
    let (private_key, public_key) = match &args.public_key {
        Some(given) => (None, given.clone()),
        None => {
            let secret = wg::engine::entropy().context("creating a key")?;
            let key = PrivateKey::from_bytes(&secret);
            (Some(key.expose_base64()), key.public().to_string())
        }
    };

    let new = NewClient {
        name: name.to_owned(),
        networks: args.network.clone(),
        public_key,
        port,
    };
    let access = change(client, &Change::AddClient(new))?;
    let added = access.clients.iter().find(|one| one.name == name);
    let running = added.filter(|added| added.problems.is_empty());
    let running = running.and_then(|added| Some((added, added.tunnel_address?)));
    // Without its configuration, nobody has the client's key.
    let undo =
        |failure: Failure| change(client, &Change::RemoveClient(name.to_owned())).and(Err(failure));
    let Some(((added, address), server)) = running.zip(access.client_server.as_ref()) else {
        let why = added.map_or_else(
            || "the daemon is busy; try again".to_owned(),
            |added| added.problems.join("; "),
        );
        return undo(anyhow!("cannot add the client: {why}").into());
    };

    let endpoint = match host.contains(':') {
        true => format!("[{host}]:{}", server.port),
        false => format!("{host}:{}", server.port),
    };
    let key_line = private_key.map_or_else(
        || "# Add the device's PrivateKey here.".to_owned(),
        |key| format!("PrivateKey = {}", *key),
    );
    // Without the domain, systemd-resolved leaves full names to multicast DNS. A phone may do so anyway, and then wait for it.
    let domain = status.dns.as_ref().filter(|_| !args.qr);
    let search = domain.map_or_default(|dns| format!(", {}", dns.domain.trim_suffix('.')));
    let text = format!(
        "[Interface]\n{key_line}\nAddress = {address}/32\nDNS = {}{search}\nMTU = {CLIENT_MTU_BYTES}\n\n\
         [Peer]\nPublicKey = {}\nEndpoint = {endpoint}\nAllowedIPs = {}\n",
        server.dns,
        server.public_key,
        routes(&status, &added.networks, server),
    );

    let value = serde_json::json!({ "client": added, "configuration": text });
    let shown = if args.qr { qr_code(&text)? } else { text };
    client.say(&value, &shown).or_else(undo)?;
    if !client.json {
        let mut hint = format!("allow UDP port {} in this host's firewall", server.port);
        if args.endpoint.is_none() && is_private(&host) {
            hint +=
                &format!("; {host} is a private address, so a device elsewhere needs --endpoint");
        } else if host.parse().is_ok_and(|address| {
            public_addresses(&status, &own_addresses(&status, None, None)).contains(&address)
        }) {
            hint += ", and forward it here from the router";
        }
        eprintln!("{}", hints::line(&hint));
    }
    Ok(())
}

/// Returns the address at which a device most likely reaches this host.
fn own_address(status: &Status) -> Result<IpAddr, Failure> {
    let own = own_addresses(status, None, None);
    let all = [own.clone(), public_addresses(status, &own)].concat();
    let public = all.iter().find(|address| !is_private(&address.to_string()));
    let found = public.or_else(|| all.first()).copied();
    Ok(
        found
            .context("this host has no address for a device to reach: give one with --endpoint")?,
    )
}

/// Returns what a device sends through the tunnel. That is the whole range, because a network can return with another subnet.
fn routes(status: &Status, networks: &[String], server: &ClientServer) -> String {
    let range = status
        .ipam
        .iter()
        .flat_map(|ipam| ipam.range.parse::<Cidr>());
    let mut all = BTreeSet::from_iter(range);
    let given = status
        .networks
        .iter()
        .filter(|network| networks.contains(&network.name));
    for subnet in given.flat_map(|network| network.subnet.parse::<Cidr>()) {
        if !all.iter().any(|other| other.contains(subnet.address())) {
            all.insert(subnet);
        }
    }
    let texts = all.iter().map(Cidr::to_string);
    Vec::from_iter(texts.chain([format!("{}/32", server.dns)])).join(", ")
}

/// Draws a code in black on white, whatever the terminal's colours.
fn qr_code(text: &str) -> anyhow::Result<String> {
    let code = QrCode::with_error_correction_level(text, EcLevel::L)?;
    let drawing = code.render::<Dense1x2>().build();
    let line = |line| format!("\x1b[30;107m{line}\x1b[0m\n");
    Ok(drawing.lines().map(line).collect())
}
