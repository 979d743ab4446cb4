//! The REST API as one service: from an HTTP request to its answer.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::any,
};
use holdfast_proto::milvus::milvus::GetVersionRequest;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind};
use http::{Method, StatusCode};
use tonic::{body::Body, codegen::Service};

use crate::{
    body,
    call::Call,
    caller::Caller,
    grpc::{Encoded, Grpc},
    memory::Memory,
    openapi,
    refusal::Refusal,
    routes::{self, Route},
};

/// The path prefix of all routes.
pub(crate) const PREFIX: &str = "/v2/vectordb/";
/// The path of the OpenAPI document.
pub(crate) const OPENAPI: &str = "openapi.json";

/// Larger requests are read only from authenticated callers.
const STRANGERS_BYTES_MAX: u64 = 64 << 10;

/// What the API shares with the gRPC API, and its limits.
#[derive(Clone, Debug)]
pub struct Resources {
    /// The memory budget of the process.
    pub budget: Arc<MemoryBudget>,
    /// The thread pool for CPU work.
    pub pool: Arc<CpuPool>,
    /// Maximum size of a request, in bytes.
    pub request_bytes_max: usize,
    /// How long a request waits for memory before it is refused.
    pub memory_wait_max: Duration,
}

/// The REST API over a gRPC service.
#[derive(Clone)]
pub struct Rest(Arc<Shared>);

/// The state that all requests share.
pub(crate) struct Shared {
    pub(crate) grpc: Grpc,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) pool: Arc<CpuPool>,
    request_bytes_max: usize,
    memory_wait_max: Duration,
    routes: HashMap<&'static str, Route>,
    openapi: serde_json::Value,
}

impl Rest {
    /// The API over the public gRPC service of this process.
    pub fn new<S>(grpc: S, resources: Resources) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send,
    {
        let routes = routes::all();
        Self(Arc::new(Shared {
            grpc: Grpc::new(grpc),
            budget: resources.budget,
            pool: resources.pool,
            request_bytes_max: resources.request_bytes_max,
            memory_wait_max: resources.memory_wait_max,
            openapi: openapi::document(&routes),
            routes: routes
                .into_iter()
                .map(|route| (route.path, route))
                .collect(),
        }))
    }

    /// The routes of the API, to be added to those of a server.
    pub fn router(self) -> Router {
        let answer = |State(Self(server)): State<Self>, request: Request| async move {
            let answered = answer(server, request).await;
            answered.unwrap_or_else(Refusal::into_response)
        };
        Router::new()
            .route(&format!("{PREFIX}{{*route}}"), any(answer))
            .with_state(self)
    }
}

async fn answer(server: Arc<Shared>, request: Request) -> Result<Response, Refusal> {
    let (parts, body) = request.into_parts();
    let path = parts.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let path = path.trim_end_matches('/');
    if path == OPENAPI && parts.method == Method::GET {
        return Ok(Json(&server.openapi).into_response());
    }
    let Some((&path, _)) = server.routes.get_key_value(path) else {
        let message = format!(
            "there is no route {}: GET {PREFIX}{OPENAPI} lists them",
            parts.uri.path()
        );
        return Err(Refusal::http(StatusCode::NOT_FOUND, message));
    };
    if parts.method != Method::POST {
        let message = format!("{PREFIX}{path} is called with POST");
        return Err(Refusal::http(StatusCode::METHOD_NOT_ALLOWED, message));
    }
    let kind = if routes::WRITES.contains(&path) {
        MemoryKind::Incoming
    } else {
        MemoryKind::Query
    };
    let memory = Memory::new(&server.budget, kind, server.memory_wait_max);
    let headers = parts.headers.clone();
    let caller = Caller::of(parts)?;
    let timeout = caller.timeout;
    let answering = async {
        // The gRPC calls for a request authenticate its sender only after the body was read. So
        // first make a call that needs a login but no privilege.
        if body::announced(&headers).is_none_or(|bytes| bytes > STRANGERS_BYTES_MAX) {
            let login = Encoded::new(&GetVersionRequest {})?;
            server.grpc.send(&caller, login).await?;
        }
        let text = body::read(&headers, body, server.request_bytes_max, &memory).await?;
        let call = Call {
            server: Arc::clone(&server),
            caller,
            text,
            memory: Arc::new(memory),
        };
        (server.routes[path].run)(call).await
    };
    match timeout {
        None => answering.await,
        Some(timeout) => tokio::time::timeout(timeout, answering)
            .await
            .unwrap_or_else(|_| Err(Refusal::timed_out())),
    }
}

#[cfg(test)]
mod tests;
