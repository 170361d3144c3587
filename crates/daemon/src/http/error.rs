//! The error responses of the JSON API: the HTTP status, code and hint for each error of a service.

use api::v1::Failure;
use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use host::InvalidId;
use report::health::Kind;

use crate::cluster::driver::Stopped;
use crate::diagnostics::ping::PingError;
use crate::endpoint::{AddressError, EndpointError, RuntimeError, TargetError};
use crate::host::HostError;

/// An error response: its status and body.
pub(crate) struct Refusal(StatusCode, Failure);

impl Refusal {
    pub(super) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self(
            status,
            Failure {
                error: error.into(),
                code: None,
                hint: None,
            },
        )
    }

    /// Returns the error for an invalid request.
    pub(crate) fn bad(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// Returns the error for a request that may succeed later.
    pub(crate) fn unavailable(error: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Returns the error for a state that cannot be written.
    pub(crate) fn not_saved(reason: String) -> Self {
        let mut refusal = Self::new(StatusCode::SERVICE_UNAVAILABLE, reason);
        refusal.1.code = Some(Kind::StateNotWritable.id().to_owned());
        refusal
    }

    /// Returns the error for a request that needs DNS while it is off.
    pub(crate) fn no_names() -> Self {
        Self::new(StatusCode::NOT_FOUND, "DNS is disabled (--no-dns)")
    }

    /// Returns the error for a daemon that is stopping.
    pub(crate) fn stopping(error: &Stopped) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }

    fn hint(mut self, hint: &str) -> Self {
        self.1.hint = Some(hint.to_owned());
        self
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<HostError> for Refusal {
    fn from(error: HostError) -> Self {
        let status = if error.is_refusal() {
            StatusCode::BAD_REQUEST
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        Self::new(status, error.to_string())
    }
}

impl From<AddressError> for Refusal {
    fn from(error: AddressError) -> Self {
        let text = error.to_string();
        let code = error.code();
        let mut refusal = match error {
            AddressError::Host(error) => error.into(),
            AddressError::Refused(ipam::Refusal::NotSaved(_)) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
            AddressError::Refused(refusal) if !refusal.is_retryable() => {
                Self::new(StatusCode::BAD_REQUEST, text)
            }
            AddressError::NotEnabled => {
                Self::new(StatusCode::BAD_REQUEST, text).hint(&Kind::AllocationDisabled.remedy())
            }
            AddressError::OtherPrefix { had, .. } => Self::new(StatusCode::BAD_REQUEST, text)
                .hint(&Kind::PrefixDiffers.remedy_with(&[("address", &had)])),
            // Waiting does not help.
            AddressError::Refused(ipam::Refusal::OtherRange { .. })
            | AddressError::PeersMissing(..) => Self::new(StatusCode::SERVICE_UNAVAILABLE, text),
            AddressError::Refused(_) | AddressError::Busy => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
                    .hint(&Kind::AddressPending.remedy())
            }
            AddressError::InvalidPolicy(_) | AddressError::Conflict(_) => Self::bad(text),
            AddressError::NotAdmitted(_) => Self::unavailable(text),
            AddressError::Cancelled | AddressError::Stopped(_) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
        };
        refusal.1.code = code.map(str::to_owned);
        refusal
    }
}

impl From<EndpointError> for Refusal {
    fn from(error: EndpointError) -> Self {
        match error {
            EndpointError::Target(error) => error.into(),
            EndpointError::Address(error) => error.into(),
        }
    }
}

impl From<TargetError> for Refusal {
    fn from(error: TargetError) -> Self {
        match error {
            TargetError::NotRunning(_)
            | TargetError::NotVisible { .. }
            | TargetError::InterfaceInUse { .. }
            | TargetError::InvalidId(_) => Self::bad(error.to_string()),
            TargetError::Runtime(error) => error.into(),
            TargetError::Host(error) => error.into(),
        }
    }
}

impl From<InvalidId> for Refusal {
    fn from(error: InvalidId) -> Self {
        Self::bad(error.to_string())
    }
}

impl From<PingError> for Refusal {
    fn from(error: PingError) -> Self {
        let refusal = |status| Self::new(status, error.to_string());
        match error {
            PingError::Unknown(_) => {
                refusal(StatusCode::BAD_REQUEST).hint(&Kind::PingTargetUnknown.remedy())
            }
            PingError::Ambiguous(..) => {
                refusal(StatusCode::BAD_REQUEST).hint(&Kind::PingTargetAmbiguous.remedy())
            }
            PingError::NotIpv4(_) => refusal(StatusCode::BAD_REQUEST),
            PingError::Bridge(_) => refusal(StatusCode::INTERNAL_SERVER_ERROR),
            PingError::Stopped(_) => refusal(StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

impl From<JsonRejection> for Refusal {
    fn from(error: JsonRejection) -> Self {
        Self::new(error.status(), error.body_text())
    }
}

impl From<RuntimeError> for Refusal {
    fn from(error: RuntimeError) -> Self {
        let refusal = |status| Self::new(status, error.to_string());
        match error {
            RuntimeError::NoRuntime(_) => {
                refusal(StatusCode::BAD_REQUEST).hint(&Kind::DockerNotUsed.remedy())
            }
            RuntimeError::NotFound(_) => refusal(StatusCode::BAD_REQUEST),
            RuntimeError::Unreachable(_) => {
                refusal(StatusCode::BAD_GATEWAY).hint(&Kind::DockerUnreachable.remedy())
            }
            RuntimeError::Failed(_) => refusal(StatusCode::BAD_GATEWAY),
        }
    }
}

impl IntoResponse for RuntimeError {
    fn into_response(self) -> Response {
        Refusal::from(self).into_response()
    }
}

pub(crate) type Body<T> = Result<Json<T>, JsonRejection>;
pub(crate) type Answer<T> = Result<Json<T>, Refusal>;
