//! Accounts for the memory of requests and answers, from the first byte of a request to the last
//! byte of its answer.
//!
//! A request is read here before the service sees it, piece by piece, and each piece only when
//! there is memory for it. So nothing is read from a client whose write has to wait. A request that
//! gets no memory in time is answered by its own call ([`refused`]), because clients look for
//! failures there and not at the HTTP status.
//!
//! | module    | what it knows                                                    |
//! |-----------|------------------------------------------------------------------|
//! | `request` | reads a request as far as there is memory for it, also decoded   |
//! | `packing` | compressed requests                                              |

mod packing;
mod request;

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use holdfast_admission::Admission;
use holdfast_runtime::{
    MemoryKind,
    blocking::{SHORT_MESSAGE_BYTES_MAX, run_in_place},
};
use holdfast_types::Failure;
use http::header::AUTHORIZATION;
use tonic::{body::Body, codegen::Service, server::NamedService};

use crate::{grpc, refusal, reply};

pub(crate) use request::RequestReader;
use request::{BufferedBody, ReadError};

/// Calls that change rows. All others count as reads.
const WRITES: [&str; 3] = ["Insert", "Upsert", "Delete"];
/// Calls whose requests are endless streams.
const STREAMS: [&str; 1] = ["CreateReplicateStream"];

/// Why a request was not read. Its call answers with this.
#[derive(Clone, Debug)]
struct Refused(Failure);

/// Why a request was not read, if it was not.
pub(crate) fn refused<T>(request: &tonic::Request<T>) -> Option<Failure> {
    let refused = request.extensions().get::<Refused>();
    refused.map(|Refused(why)| why.clone())
}

/// The size of a request's message.
#[derive(Clone, Copy, Debug)]
struct MessageBytes(usize);

/// The size of a request's message, as it was read.
pub(crate) fn message_bytes<T>(request: &tonic::Request<T>) -> usize {
    request
        .extensions()
        .get::<MessageBytes>()
        .map_or(0, |it| it.0)
}

/// The public service, with the memory of its requests and answers accounted for.
#[derive(Clone)]
pub struct Metered<S> {
    inner: S,
    reader: RequestReader,
    /// Authenticates callers before their requests are read.
    admission: Admission,
}

impl<S> Metered<S> {
    pub(crate) fn new(inner: S, reader: RequestReader, admission: Admission) -> Self {
        Self {
            inner,
            reader,
            admission,
        }
    }
}

impl<S: NamedService> NamedService for Metered<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Metered<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let timeout = refusal::client_timeout(request.headers());
        let service = self.clone();
        let answering = service.serve(request);
        let Some(timeout) = timeout else {
            return Box::pin(answering);
        };
        // Created here, so that the time runs from now and not from the first poll.
        let answering = tokio::time::timeout(timeout, answering);
        Box::pin(async {
            answering
                .await
                .unwrap_or_else(|_| Ok(refusal::deadline_exceeded()))
        })
    }
}

impl<S> Metered<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
{
    /// Authenticates the sender of a request, reads the request and hands it to the service.
    async fn serve(self, request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
        let Self {
            inner,
            reader,
            admission,
        } = self;
        let call = request.uri().path().rsplit('/').next().unwrap_or_default();
        let authorization = request.headers().get(AUTHORIZATION);
        let authorization = authorization.and_then(|value| value.to_str().ok());
        let signed_in =
            admission.sign_in(grpc::known_name(call), authorization, request.extensions());
        if let Err(refused) = signed_in.await {
            return Ok(refused.into_http());
        }
        read_and_call(inner, &reader, request).await
    }
}

/// Reads a request and hands it to the service.
async fn read_and_call<S>(
    mut inner: S,
    reader: &RequestReader,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Infallible>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
{
    let call = request.uri().path().rsplit('/').next().unwrap_or_default();
    let kind = if WRITES.contains(&call) {
        MemoryKind::Incoming
    } else {
        MemoryKind::Query
    };
    if STREAMS.contains(&call) {
        return inner.call(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let (body, _memory) = match reader.read(kind, &parts, body).await {
        Ok((body, memory)) => (body, Some(memory)),
        Err(ReadError::Malformed(status)) => return Ok(status.into_http()),
        Err(ReadError::NoMemory(failure)) => {
            parts.extensions.insert(Refused(failure));
            (BufferedBody::empty(), None)
        }
    };
    parts.extensions.insert(MessageBytes(body.message_bytes()));
    let mut is_large = body.message_bytes() > SHORT_MESSAGE_BYTES_MAX;
    let mut call = pin!(inner.call(http::Request::from_parts(parts, Body::new(body))));
    // The whole message is there, so the first poll decodes it.
    let answer =
        poll_fn(|cx| run_in_place(std::mem::take(&mut is_large), || call.as_mut().poll(cx)));
    Ok(reply::send(refusal::make_final(answer.await?)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_runtime::MemoryBudget;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_fails_when_its_deadline_has_passed() {
        #[derive(Clone)]
        struct Never;
        impl Service<http::Request<Body>> for Never {
            type Response = http::Response<Body>;
            type Error = Infallible;
            type Future = futures::future::Pending<Result<Self::Response, Infallible>>;
            fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
                Poll::Ready(Ok(()))
            }
            fn call(&mut self, _: http::Request<Body>) -> Self::Future {
                futures::future::pending()
            }
        }
        let reader = RequestReader {
            budget: MemoryBudget::new(1 << 20),
            memory_wait_max: Duration::from_secs(60),
            message_bytes_max: 1 << 20,
        };
        let (proxy, _) = crate::fakes::proxy().await;
        let mut service = Metered::new(Never, reader, proxy.admission);
        let request = http::Request::builder().header("grpc-timeout", "50m");
        let answer = service
            .call(request.body(Body::new(BufferedBody::empty())).unwrap())
            .await;
        let status = tonic::Status::from_header_map(answer.unwrap().headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
    }
}
