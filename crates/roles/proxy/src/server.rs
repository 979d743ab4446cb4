//! The public service, as the HTTP server calls it.
//!
//! This replaces the server that tonic generates. A request is read as a whole and an answer is
//! encoded by its call, both under the memory budget, so tonic's streams would only copy them.

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt, future::BoxFuture};
use holdfast_proto::milvus::milvus::milvus_service_server::SERVICE_NAME;
use tonic::{body::Body, codegen::Service, server::NamedService};

use crate::{Proxy, driver, metered::RequestReader, refusal};

type Answering = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// The public service, with the memory of its requests and answers accounted for.
#[derive(Clone)]
pub struct PublicServer(Arc<Shared>);

struct Shared {
    proxy: Proxy,
    reader: RequestReader,
}

impl PublicServer {
    pub(crate) fn new(proxy: Proxy) -> Self {
        let reader = RequestReader::of(&proxy);
        Self(Arc::new(Shared { proxy, reader }))
    }

    /// The name of the call, if this is a path of the service.
    #[must_use]
    pub fn call_of(path: &str) -> Option<&str> {
        let call = path.strip_prefix('/')?.strip_prefix(SERVICE_NAME)?;
        call.strip_prefix('/').filter(|call| !call.is_empty())
    }

    /// Answers a request before its client's deadline.
    pub fn answer(&self, request: http::Request<Body>) -> Answering {
        let timeout = refusal::client_timeout(request.headers());
        let shared = Arc::clone(&self.0);
        let answering = async move {
            let answer = driver::serve(&shared.proxy, &shared.reader, request).await;
            Ok(answer.unwrap_or_else(|status| refusal::make_final(status).into_http()))
        };
        let Some(timeout) = timeout else {
            return Box::pin(answering);
        };
        let answering = tokio::time::timeout(timeout, answering);
        Box::pin(answering.map(|ended| ended.unwrap_or_else(|_| Ok(refusal::deadline_exceeded()))))
    }
}

impl NamedService for PublicServer {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for PublicServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Answering {
        self.answer(request)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use bytes::Bytes;
    use http_body::Frame;
    use tonic::Status;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_fails_when_its_deadline_has_passed() {
        struct Never;
        impl http_body::Body for Never {
            type Data = Bytes;
            type Error = Status;
            fn poll_frame(
                self: Pin<&mut Self>,
                _: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
                Poll::Pending
            }
        }
        let (proxy, _) = crate::fakes::proxy().await;
        let request = http::Request::post(format!("/{SERVICE_NAME}/Query"))
            .header("grpc-timeout", "50m")
            .body(Body::new(Never));
        let answer = proxy.into_server().call(request.unwrap()).await;
        let status = Status::from_header_map(answer.unwrap().headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
    }
}
