//! `/region/…`: the commands of `holdfast region`. Each request becomes the same call as on the
//! public port, which admits only administrators and writes the audit log.

use std::collections::BTreeMap;

use axum::{
    Json, Router,
    extract::{Query, State},
    http::{StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use holdfast_proto::admin::{RegionCommand, regions_server::Regions};
use holdfast_region::COMMANDS;
use serde_json::{Map, Value};
use tonic::{Code, Request, metadata::MetadataMap};

use super::Endpoints;

/// A `POST` with a JSON object for each command that changes something, and a `GET` for each other.
pub(super) fn routes() -> Router<Endpoints> {
    COMMANDS.iter().fold(Router::new(), |routes, command| {
        let name = command.name;
        let route = match command.changes {
            true => post(
                move |State(endpoints): State<Endpoints>,
                      parts: Parts,
                      Json(options): Json<Map<String, Value>>| {
                    run(endpoints, parts, name, options)
                },
            ),
            false => get(
                move |State(endpoints): State<Endpoints>,
                      Query(query): Query<BTreeMap<String, String>>,
                      parts: Parts| {
                    run(
                        endpoints,
                        parts,
                        name,
                        query.into_iter().map(option).collect(),
                    )
                },
            ),
        };
        routes.route(&format!("/region/{name}"), route)
    })
}

fn option((key, value): (String, String)) -> (String, Value) {
    (key, value.parse().map_or(Value::String(value), Value::Bool))
}

async fn run(
    endpoints: Endpoints,
    parts: Parts,
    name: &str,
    options: Map<String, Value>,
) -> Response {
    let Some(admin) = endpoints.admin.get() else {
        let why = "this process is starting, or is only a log-node\n";
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    let command = RegionCommand {
        name: name.to_owned(),
        json: Value::Object(options).to_string(),
    };
    let request = Request::from_parts(
        MetadataMap::from_headers(parts.headers),
        parts.extensions,
        command,
    );
    match Regions::run(&admin.region, request).await {
        Ok(answer) => {
            let json = [(header::CONTENT_TYPE, "application/json")];
            (json, answer.into_inner().json).into_response()
        }
        Err(refusal) => refused(&refusal),
    }
}

/// The HTTP answer for a call that has failed.
pub(super) fn refused(refusal: &tonic::Status) -> Response {
    let status = match refusal.code() {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::InvalidArgument | Code::Unimplemented => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, format!("{}\n", refusal.message())).into_response()
}
