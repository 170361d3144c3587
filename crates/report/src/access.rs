//! The tables of a host's published ports, exposed networks and WireGuard clients.

use std::fmt::Write as _;

use api::v1::access::{Access, Client, Publication};

use crate::ping::duration;
use crate::table::table;

/// Returns all that a host has, with at most `rows_max` rows in each table.
pub fn summary(access: &Access, rows_max: usize) -> String {
    let mut text = String::new();
    let mut add = |rows: String, count: usize, command: &str| {
        if count > 0 {
            let _ = write!(text, "\n{rows}");
        }
        if count > rows_max {
            let _ = writeln!(text, "and {} more; see '{command}'", count - rows_max);
        }
    };
    let Access {
        ports: all_ports,
        clients: all_clients,
        networks,
        ..
    } = access;
    let shown = &all_ports[..all_ports.len().min(rows_max)];
    add(ports(shown), all_ports.len(), "weft status ports");
    let shown = &all_clients[..all_clients.len().min(rows_max)];
    add(clients(shown), all_clients.len(), "weft client list");
    if !networks.is_empty() {
        let _ = writeln!(text, "\nExposed networks: {}", networks.join(", "));
    }
    text
}

/// Returns a table of ports.
pub fn ports(all: &[Publication]) -> String {
    let row = |own: &Publication| {
        vec![
            own.port.to_string(),
            own.service.to_string(),
            list(&own.containers),
        ]
    };
    table(
        &["PORT", "SERVICE", "CONTAINERS"],
        all.iter().map(row),
        usize::MAX,
    )
}

/// Returns a table of clients.
pub fn clients(all: &[Client]) -> String {
    let row = |client: &Client| {
        let ago = |secs| format!("{} ago", duration(secs));
        vec![
            client.name.clone(),
            client.networks.join(", "),
            list(&client.addresses),
            client.handshake_secs.map_or_else(|| "none".to_owned(), ago),
        ]
    };
    let header = ["CLIENT", "NETWORKS", "ADDRESSES", "LAST HANDSHAKE"];
    table(&header, all.iter().map(row), usize::MAX)
}

fn list(addresses: &[impl ToString]) -> String {
    Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ")
}
