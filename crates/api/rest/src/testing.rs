//! A gRPC service for tests, which answers with prepared messages.

use std::{collections::HashMap, convert::Infallible, future::ready, sync::Arc, time::Duration};

use axum::body::Body as HttpBody;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use holdfast_runtime::{CpuPool, MemoryBudget};
use http::{HeaderMap, Request, Response, StatusCode};
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;
use tonic::{Status, body::Body, codegen::Service};
use tower::ServiceExt;

use crate::{
    grpc::Rpc,
    service::{Resources, Rest},
};

/// Limit for the size of requests.
pub(crate) const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The prepared responses, by the name of the call.
type Answers = HashMap<&'static str, Result<Vec<u8>, tonic::Code>>;

/// The service. It answers calls that have no prepared answer with success and no data.
#[derive(Clone, Default)]
pub(crate) struct Fake {
    answers: Arc<Mutex<Answers>>,
    asked: Arc<Mutex<Vec<(String, HeaderMap, Bytes)>>>,
}

impl Fake {
    /// Prepares the answer to calls of type `C`.
    pub(crate) fn answer<C: Rpc>(self, answer: &C::Answer) -> Self {
        let bytes = answer.encode_to_vec();
        self.answers.lock().insert(C::NAME, Ok(bytes));
        self
    }

    /// Makes calls of type `C` fail with a gRPC status.
    pub(crate) fn fail<C: Rpc>(self, code: tonic::Code) -> Self {
        self.answers.lock().insert(C::NAME, Err(code));
        self
    }

    /// The last request of type `C`, and its headers.
    pub(crate) fn last<C: Rpc + Default>(&self) -> (C, HeaderMap) {
        let asked = self.asked.lock();
        let mut asked = asked.iter().rev();
        let (_, headers, bytes) = asked.find(|(name, ..)| name == C::NAME).expect(C::NAME);
        (C::decode(&bytes[5..]).expect(C::NAME), headers.clone())
    }

    fn respond(&self, name: &str) -> Response<Body> {
        let answers = self.answers.lock();
        let message = match answers.get(name) {
            Some(Err(code)) => return Status::new(*code, "why").into_http(),
            Some(Ok(message)) => message.clone(),
            None => Vec::new(),
        };
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
        bytes.extend(message);
        Response::new(Body::new(HttpBody::from(bytes)))
    }
}

impl Service<Request<Body>> for Fake {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Infallible>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let fake = self.clone();
        let (parts, body) = request.into_parts();
        let name = parts
            .uri
            .path()
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned();
        let body = HttpBody::new(body).into_data_stream();
        let read = body.fold(Vec::new(), |mut all, piece| {
            all.extend(piece.unwrap());
            ready(all)
        });
        read.map(move |bytes| {
            let answer = fake.respond(&name);
            fake.asked.lock().push((name, parts.headers, bytes.into()));
            Ok(answer)
        })
        .boxed()
    }
}

/// The API over a service, and its memory budget.
pub(crate) struct Server {
    pub(crate) fake: Fake,
    pub(crate) budget: Arc<MemoryBudget>,
    router: axum::Router,
}

impl Server {
    pub(crate) fn new(fake: Fake) -> Self {
        let budget = MemoryBudget::new(1 << 30);
        let resources = Resources {
            budget: Arc::clone(&budget),
            pool: CpuPool::new(1).unwrap(),
            request_bytes_max: REQUEST_BYTES_MAX,
            memory_wait_max: Duration::from_secs(1),
        };
        Self {
            router: Rest::new(fake.clone(), resources).router(),
            fake,
            budget,
        }
    }

    /// Sends a request as it is.
    pub(crate) async fn send(&self, request: Request<HttpBody>) -> Response<HttpBody> {
        let Ok(answer) = self.router.clone().oneshot(request).await;
        answer
    }

    /// Sends JSON to a route. Returns the HTTP status and the JSON of the answer.
    pub(crate) async fn post_with(
        &self,
        headers: &[(&str, &str)],
        path: &str,
        request: impl ToString,
    ) -> (StatusCode, Value) {
        let mut post = Request::post(format!("/v2/vectordb/{path}"));
        for (name, value) in headers {
            post = post.header(*name, *value);
        }
        let answer = self
            .send(post.body(request.to_string().into()).unwrap())
            .await;
        let status = answer.status();
        let text = axum::body::to_bytes(answer.into_body(), usize::MAX)
            .await
            .unwrap();
        (
            status,
            serde_json::from_slice(&text).expect("the answer is JSON"),
        )
    }

    /// As [`Self::post_with`], without headers and for answers with status 200.
    pub(crate) async fn post(&self, path: &str, request: impl ToString) -> Value {
        let (status, answer) = self.post_with(&[], path, request).await;
        assert_eq!(status, StatusCode::OK, "{answer}");
        answer
    }
}
