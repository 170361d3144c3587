//! Weft's own nftables tables, and the programs that load rules. `firewall` deals with the rules of other programs.

pub mod bridge_netfilter;
pub mod flow_table;
pub mod iptables;
pub mod isolation;
pub mod keeper;
pub(crate) mod neutrality;
pub mod nft;
pub mod policy_tables;
pub mod tables;
