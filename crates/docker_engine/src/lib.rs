//! Access to Docker Engine and its containers, for the API proxy and the network drivers.

pub mod activation;
pub mod client;
pub mod hosts_file;
pub mod labels;
pub mod process;
