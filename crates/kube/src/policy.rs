//! Finds out whether a cluster has NetworkPolicies, which Weft does not enforce.

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::{Failure, Request, parse};

/// Returns the request for the first policy.
pub fn list() -> Request {
    Request::new(
        "GET",
        "/apis/networking.k8s.io/v1/networkpolicies?limit=1".to_owned(),
    )
}

/// Reads the response. A Weave Net that was not allowed to list policies did not enforce any.
pub fn is_any(response: Result<Vec<u8>, Failure>) -> Result<bool, Failure> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<IgnoredAny>,
    }
    match response {
        Err(failure) if failure.code() == Some(403) => Ok(false),
        response => Ok(!parse::<List>(&response?)?.items.is_empty()),
    }
}
