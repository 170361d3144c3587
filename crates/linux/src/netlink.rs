//! Routing netlink: links, addresses and routes, as typed blocking requests.
//!
//! The one module that knows the netlink crates; the rest of the crate sees [`Link`], [`Route`] and
//! [`Cidr`](wire::Cidr). A [`Netlink`] acts on the network namespace of the thread that
//! opened it, for as long as it lives, whatever that thread does later. Message formats: `rtnetlink(7)`.

mod address;
mod attributes;
mod cache;
pub mod conntrack;
pub(crate) mod expression;
mod generic;
mod link;
mod lookup;
pub(crate) mod nftables;
pub(crate) mod openvswitch;
pub mod packet_log;
mod plain;
pub(crate) mod policy_routing;
mod raw;
mod route;
mod socket;
mod static_route;
mod watch;
pub(crate) mod wireguard;
pub(crate) mod xfrm;

pub use cache::cached_links;
pub use host::{Link, LinkKind};
pub use link::{LinkProperty, VethConfig};
pub use lookup::{Egress, RouteQuery};
pub use nftables::Fingerprint;
pub use route::{Family, Route};
pub use socket::{LinkError, Netlink, PORTS_MAX, check_name};
pub use static_route::StaticRoute;
pub use watch::{Notifications, Watch};

pub(crate) use nftables::{rule_count, tables};
pub(crate) use route::{MAIN_TABLE, Unreachable};
