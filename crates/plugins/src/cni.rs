//! The Container Network Interface, versions 0.1.0 to 1.1.0.
//!
//! DEL, CHECK, GC and STATUS read only the parts of the input that they need. A mistake in the configuration fails ADD, and the DEL
//! that follows must still succeed, or the runtime could never remove the container.

mod add;
mod check;
mod config;
pub mod conflist;
mod error;
mod input;
mod keys;
mod nomad;
mod result;
#[cfg(test)]
mod tests;
mod version;

use api::v1::endpoint::{GcRequest, Id};
use serde_json::{Value, json};

pub use add::Add;
pub use check::Check;
pub use error::{Code, Error};
pub use input::{Environment, Role, WEAVE_IPAM, WEAVE_NET, WEFT_CNI, with_valid_attachments};
use input::{Input, check_id, required};
pub use result::Assignment;
use version::Version;

use crate::input::quoted;

/// One call of a plugin.
#[derive(Debug)]
pub struct Call {
    /// What is to be done.
    pub operation: Operation,
    /// The name of another IPAM plugin that the operation is delegated to as well.
    pub delegate: Option<String>,
}

/// An operation with its parameters.
#[derive(Debug)]
pub enum Operation {
    /// VERSION, with its result.
    Version(Value),
    /// ADD.
    Add(Box<Add>),
    /// DEL. Without an id, ADD cannot have created anything.
    Delete(Option<Id>),
    /// CHECK.
    Check(Box<Check>),
    /// STATUS.
    Status,
    /// GC. Without a request, nothing is to be deleted.
    CollectGarbage(Option<GcRequest>),
}

impl Call {
    /// Parses the environment and the standard input of a plugin.
    pub fn parse(role: Role, environment: Environment<'_>, input: &[u8]) -> Result<Self, Error> {
        let command = required(environment, "CNI_COMMAND")?;
        let minimum_version = match command.as_str() {
            "VERSION" => {
                return Ok(Self {
                    operation: Operation::Version(version::report(input)),
                    delegate: None,
                });
            }
            "ADD" | "DEL" => Version::V0_1_0,
            "CHECK" => Version::V0_4_0,
            "STATUS" | "GC" => Version::V1_1_0,
            other => {
                let message = format!("unknown CNI_COMMAND: {}", quoted(other));
                return Err(Error::new(Code::InvalidEnvironment, message));
            }
        };

        let parsed = Input::parse(role, input)?;
        if parsed.version < minimum_version {
            let have = parsed.version.as_str();
            let need = minimum_version.as_str();
            let message = format!(
                "incompatible CNI versions: {command} needs {need}, and the configuration has {have}"
            );
            return Err(Error::new(Code::IncompatibleVersion, message));
        }

        let delegate = match parsed.delegate() {
            Err(_) if command == "DEL" => None,
            delegate => delegate?,
        };
        let operation = match command.as_str() {
            "ADD" => Operation::Add(Box::new(Add::new(parsed, environment, delegate.is_some())?)),
            "CHECK" => Operation::Check(Box::new(Check::new(parsed, environment)?)),
            "DEL" => {
                let id = parsed.id(environment)?;
                Operation::Delete(check_id(&id).ok().map(|()| id))
            }
            "GC" => Operation::CollectGarbage(parsed.gc_request()?),
            _ => Operation::Status,
        };
        Ok(Self {
            operation,
            delegate,
        })
    }
}

/// Returns the error object to print for a call with this input.
pub fn error_object(error: &Error, input: &[u8]) -> Value {
    let mut object = json!({
        "cniVersion": version::of_input(input).as_str(),
        "code": error.code,
        "msg": error.message,
    });
    if !error.details.is_empty() {
        object["details"] = error.details.clone().into();
    }
    object
}
