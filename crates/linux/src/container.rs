//! The network of a container: its veth pair, the configuration inside its namespace, and how both are found and watched.

pub mod attach;
pub mod attach_config;
pub mod attachments;
pub mod client_hub;
pub mod default_route;
pub mod inside_end;
pub mod libnetwork_veth;
pub(crate) mod namespace_id;
pub mod namespace_watch;
pub mod part_routes;
pub mod port_monitor;
pub mod published;
pub mod resolver;
pub mod sandbox_reconcile;
pub mod way_back;
