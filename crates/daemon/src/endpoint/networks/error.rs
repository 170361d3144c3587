//! The reasons for which a network is refused.

use std::net::Ipv4Addr;

use ipam::network::UnfitSubnet;
use linux::network::overlap::Overlap;
use names::networks::{NAME_BYTES_MAX, NETWORKS_MAX};
use wire::{Ipv4Cidr, PeerName};

use crate::endpoint::addresses::AddressError;

/// Why a network cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The daemon runs with `--no-dns` or without a range.
    #[error(
        "a network that spans hosts by its name needs Weft's address allocation and DNS, and one of them is off"
    )]
    Disabled,
    /// The name does not fit into a marker.
    #[error("the name of the network has more than {NAME_BYTES_MAX} bytes: choose a shorter one")]
    LongName,
    /// The host has as many networks as it can publish.
    #[error("this host has {NETWORKS_MAX} networks, which is the limit: remove one")]
    TooMany,
    /// Every subnet of this range is taken.
    #[error(
        "no subnet of {0} is free for the network: remove another network, or create this one with --subnet"
    )]
    NoSubnet(Ipv4Cidr),
    /// No network can have the subnet.
    #[error("{0}: choose another, or leave it out")]
    Unfit(#[from] UnfitSubnet),
    /// This subnet overlaps a route of this host, such as that of its LAN or of a bridge.
    #[error(
        "the subnet {0} overlaps this host's route to {1}: remove that network, or choose another subnet on all hosts"
    )]
    Routed(Ipv4Cidr, Overlap),
    /// This subnet overlaps that of the network with this description.
    #[error("the subnet {0} overlaps {1} of the network {2}: choose another, or leave it out")]
    Overlap(Ipv4Cidr, Ipv4Cidr, String),
    /// A container outside the network has this address in this subnet.
    #[error(
        "the subnet {0} holds {1}, which a container outside the network has: choose another, or leave it out"
    )]
    Occupied(Ipv4Cidr, Ipv4Addr),
    /// This unreachable peer owns a part of this subnet.
    #[error(
        "the subnet {0} has addresses of the peer {1}, which is unreachable and may have containers there: choose another, leave it out, or start that host; if it is gone, run 'weft rmpeer {1}'"
    )]
    OwnerAway(Ipv4Cidr, PeerName),
    /// The nftables rules cannot be loaded.
    #[error("cannot isolate the network: {0}")]
    NotIsolated(String),
    /// The allocator or the host has failed.
    #[error(transparent)]
    Address(#[from] AddressError),
}
