//! Serializable types of the HTTP API and Weft's HTTP client.
//!
//! `report` is Weave Net's report (docs/protocol/cli-api.md 6), field names included; `v1` is Weft's own
//! JSON API under `/v1/`; `json` writes JSON the way Weave Net does; `http` speaks HTTP/1.1 on any stream,
//! and `client` makes blocking requests with it. Nothing here knows the node.

pub mod client;
pub mod doctor;
pub mod http;
pub mod json;
pub mod networks;
pub mod passphrase;
pub mod ping;
pub mod report;
pub mod url;
pub mod v1;
pub mod verification;

/// Address of the control API unless configured otherwise.
pub const DEFAULT_HTTP_ADDR: &str = "127.0.0.1:6784";
/// Address of the status API unless configured otherwise.
pub const DEFAULT_STATUS_ADDR: &str = "127.0.0.1:6782";
/// The header that carries the error code on Weave Net's routes, as `v1::Failure::code` does on Weft's own.
pub const REFUSAL_HEADER: &str = "weft-refusal";
/// The header with the path of the control socket, in the response to a local client that may not use a route over TCP.
pub const SOCKET_HEADER: &str = "weft-socket";
/// File name of the control socket in the run directory.
pub const SOCKET_NAME: &str = "weft.sock";
