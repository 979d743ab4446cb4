//! `/channels`: adds channels.

use axum::{Extension, Json, extract::State, http::StatusCode};
use holdfast_admission::audit::Class;
use holdfast_types::Code;
use serde::{Deserialize, Serialize};

use super::{
    Endpoints,
    guard::{DENIED, Sender, Visitor},
};

/// The number of all channels.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Count {
    channels: u32,
}

/// Adds channels until there are as many as an admin asks for.
pub(super) async fn grow(
    State(endpoints): State<Endpoints>,
    Extension(visitor): Extension<Visitor>,
    Extension(sender): Extension<Sender>,
    Json(wanted): Json<Count>,
) -> Result<Json<Count>, (StatusCode, String)> {
    let (Some(admin), Some(opened)) = (endpoints.admin.get(), endpoints.guard.opened()) else {
        let why = "the process is starting, or is only a log-node\n";
        return Err((StatusCode::SERVICE_UNAVAILABLE, why.to_owned()));
    };
    let (call, subject) = (
        ("GrowChannels", Class::Definition),
        wanted.channels.to_string(),
    );
    let record = |result| opened.record(call, &visitor, sender, &subject, result);
    if !visitor.is_admin() {
        record(DENIED);
        let why = "only an admin may add channels\n";
        return Err((StatusCode::FORBIDDEN, why.to_owned()));
    }
    let Err(failure) = admin.add_channels(wanted.channels).await else {
        record("ok");
        return Ok(Json(wanted));
    };
    record(failure.code.name());
    let status = match failure.code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unsupported => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Err((status, failure.message + "\n"))
}
