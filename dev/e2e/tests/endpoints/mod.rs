//! How a container gets its interface: by `attach`, the API or a CNI plugin.

pub(crate) mod api;
pub(crate) mod attach;
pub(crate) mod cni;
pub(crate) mod wait_program;
