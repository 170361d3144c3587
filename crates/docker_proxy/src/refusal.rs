//! The proxy's own error responses, in Docker Engine's format.

use docker::call::Version;
use docker::rewrite::RewriteError;

use docker_engine::client::DockerError;

/// The first API version whose errors are JSON.
const FIRST_WITH_JSON_ERRORS: Version = (1, 24);

/// A response that the proxy itself generates in place of passing a request on. Nearly all are errors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) status: u16,
    pub(crate) message: String,
}

impl From<DockerError> for Refusal {
    fn from(error: DockerError) -> Self {
        let is_unknown = matches!(error, DockerError::NoSuchContainer(_));
        Self {
            status: if is_unknown { 404 } else { 500 },
            message: error.to_string(),
        }
    }
}

impl From<RewriteError> for Refusal {
    fn from(error: RewriteError) -> Self {
        let is_conflict = matches!(error, RewriteError::Reserved(_));
        Self {
            status: if is_conflict { 400 } else { 500 },
            message: error.to_string(),
        }
    }
}

impl Refusal {
    /// Creates a 500 response, for a failure in the proxy.
    pub(crate) fn failed(message: impl ToString) -> Self {
        Self {
            status: 500,
            message: message.to_string(),
        }
    }

    /// Returns the HTTP response for a request with this method and API version.
    pub(crate) fn response(&self, method: &str, version: Option<Version>) -> Vec<u8> {
        let phrase = match self.status {
            200 => "OK",
            400 => "Bad Request",
            404 => "Not Found",
            413 => "Payload Too Large",
            503 => "Service Unavailable",
            _ => "Internal Server Error",
        };

        let is_old = version.is_some_and(|version| version < FIRST_WITH_JSON_ERRORS);
        let (kind, body) = if is_old {
            ("text/plain; charset=utf-8", format!("{}\n", self.message))
        } else {
            let body = serde_json::json!({ "message": self.message });
            ("application/json", format!("{body}\n"))
        };

        let status = self.status;
        let length = body.len();
        let head = format!(
            "HTTP/1.1 {status} {phrase}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\r\n"
        );
        (head + if method == "HEAD" { "" } else { &body }).into_bytes()
    }
}
