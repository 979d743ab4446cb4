//! Requests that are refused, and how the answer says so.

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use holdfast_proto::{milvus::common, status};
use holdfast_types::{Code, Failure};
use http::StatusCode;
use serde_json::json;

/// Codes of Milvus that only its REST API has.
const NOT_AUTHENTICATED: i32 = 1800;
const NOT_JSON: i32 = 1801;
const PARAMETER_MISSING: i32 = 1802;
const INVALID_ROWS: i32 = 1804;
const INVALID_KEY: i32 = 1806;
const LIMITED: i32 = 1807;
/// The prefixes of the proxy's messages for a rate limit, a disk quota or a denial. Their gRPC
/// codes are ambiguous, because a lack of memory has the same codes.
const LIMITER_REASONS: [&str; 4] = [
    "request is rejected by grpc RateLimiter",
    "quota exceeded[reason=rate type",
    "quota exceeded[reason=disk quota",
    "quota exceeded[reason=access has been disabled",
];
/// The code of a call for which the caller lacks a privilege.
const NOT_PERMITTED: i32 = 1401;
/// The code of a call that took too long.
const TIMED_OUT: i32 = 10_001;

/// Why a request was refused.
///
/// As in Milvus, the answer to a request that was understood has HTTP status 200, and its `code` is
/// that of the gRPC API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) http: StatusCode,
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl Refusal {
    fn new(code: i32, message: String) -> Self {
        Self {
            http: StatusCode::OK,
            code,
            message,
        }
    }

    /// A request that is invalid at the HTTP level, before its JSON is read.
    pub(crate) fn http(http: StatusCode, message: impl Into<String>) -> Self {
        Self {
            http,
            ..Self::from(Failure::invalid(message))
        }
    }

    /// A value is missing that the request needs.
    pub(crate) fn missing(what: &str) -> Self {
        Self::new(
            PARAMETER_MISSING,
            format!("missing required parameters, error: {what} is required"),
        )
    }

    /// A value has the wrong type or is out of range.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Failure::invalid(message).into()
    }

    /// A row to be written is wrong.
    pub(crate) fn row(message: impl std::fmt::Display) -> Self {
        Self::new(
            INVALID_ROWS,
            format!("fail to deal the insert data, error: {message}"),
        )
    }

    /// A primary key is wrong.
    pub(crate) fn key(message: impl std::fmt::Display) -> Self {
        Self::new(
            INVALID_KEY,
            format!(
                "please check the primary key and its' type can only in [int, string], error: {message}"
            ),
        )
    }

    /// The request uses a feature that is not implemented.
    pub(crate) fn unbuilt(what: &str) -> Self {
        Failure::new(Code::Unsupported, format!("{what} is not built")).into()
    }

    /// A call was not answered in the time that its request allows.
    pub(crate) fn timed_out() -> Self {
        Self {
            http: StatusCode::REQUEST_TIMEOUT,
            code: TIMED_OUT,
            message: "request timeout".to_owned(),
        }
    }

    /// Converts the status in a gRPC response into a refusal, unless it is success.
    pub(crate) fn of_status(status: &common::Status) -> Result<(), Self> {
        match (status.code, status.error_code) {
            (0, 0) => Ok(()),
            _ if LIMITER_REASONS.iter().any(|r| status.reason.starts_with(r)) => Err(Self::new(
                LIMITED,
                format!("request is rejected by limiter, error: {}", status.reason),
            )),
            (0, legacy) => Err(Self::new(legacy, status.reason.clone())),
            (code, _) => Err(Self::new(code, status.reason.clone())),
        }
    }

    /// Converts the status of a gRPC call that failed without a response message.
    pub(crate) fn of_grpc(status: &tonic::Status) -> Self {
        let message = status.message().to_owned();
        let (http, code) = match status.code() {
            tonic::Code::Unauthenticated => (StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED),
            tonic::Code::PermissionDenied => (StatusCode::FORBIDDEN, NOT_PERMITTED),
            tonic::Code::DeadlineExceeded => (StatusCode::REQUEST_TIMEOUT, TIMED_OUT),
            tonic::Code::ResourceExhausted => (StatusCode::PAYLOAD_TOO_LARGE, INVALID_ARGUMENT),
            tonic::Code::Unimplemented => (StatusCode::OK, UNBUILT),
            tonic::Code::InvalidArgument => (StatusCode::OK, INVALID_ARGUMENT),
            _ => (StatusCode::OK, UNEXPECTED),
        };
        Self {
            http,
            code,
            message,
        }
    }

    /// The same refusal, with a path prefixed to its message.
    #[must_use]
    pub(crate) fn within(mut self, place: impl std::fmt::Display) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}

/// Codes of the gRPC API, for calls that fail without an answer.
const INVALID_ARGUMENT: i32 = 1100;
const UNBUILT: i32 = 3000;
const UNEXPECTED: i32 = 65_535;

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let status = status::from_failure(&failure);
        Self::new(status.code, status.reason)
    }
}

/// A request that is not the JSON that its route expects.
impl From<serde_json::Error> for Refusal {
    fn from(error: serde_json::Error) -> Self {
        let message = error.to_string();
        if message.starts_with("missing field") {
            return Self::new(
                PARAMETER_MISSING,
                format!("missing required parameters, error: {message}"),
            );
        }
        Self::new(
            NOT_JSON,
            format!("can only accept json format request, error: {message}"),
        )
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self {
            http,
            code,
            message,
        } = self;
        (http, Json(json!({ "code": code, "message": message }))).into_response()
    }
}
