//! `/check`: the tier of resilience, for admins.

use axum::{
    Json,
    extract::State,
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use holdfast_admin::AdminService;
use tonic::{Request, metadata::MetadataMap};

use super::{Endpoints, regions::refused};

/// The route of the HTTP port.
pub(super) async fn of_process(State(endpoints): State<Endpoints>, parts: Parts) -> Response {
    match endpoints.admin.get() {
        Some(admin) => check(State(admin.clone()), parts).await,
        None => {
            let why = "this process is starting, or is only a log-node\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

/// The route of the public port. It admits and records the caller like a gRPC call.
pub(crate) async fn check(State(admin): State<AdminService>, parts: Parts) -> Response {
    let metadata = MetadataMap::from_headers(parts.headers);
    let request = Request::from_parts(metadata, parts.extensions, ());
    let checking = admin.check();
    let answering = admin
        .proxy
        .admission
        .answer_admin("CheckTier", request, |()| checking);
    match answering.await {
        Ok(answer) => Json(answer.into_inner()).into_response(),
        Err(refusal) => refused(&refusal),
    }
}
