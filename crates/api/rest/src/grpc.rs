//! Calls the public gRPC service within the process.
//!
//! A call passes through everything that a call from outside passes through: access checks, limits,
//! the memory budget, metrics. Only the network is left out.

use std::{
    collections::VecDeque, convert::Infallible, future::poll_fn, marker::PhantomData, pin::Pin,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::{FutureExt, future::BoxFuture};
use holdfast_proto::milvus::common;
use http::{HeaderValue, header};
use http_body::Body as _;
use prost::Message;
use tonic::{Status, body::Body, codegen::Service};

use crate::{caller::Caller, refusal::Refusal};

/// The flag and the length that gRPC puts before a message.
const HEAD_BYTES: usize = 5;
const SERVICE: &str = "/milvus.proto.milvus.MilvusService/";

/// The request of a gRPC call.
pub(crate) trait Rpc: Message {
    /// The name of the call.
    const NAME: &'static str;
    type Answer: Answer;
}

/// The answer of a gRPC call.
pub(crate) trait Answer: Message + Default + 'static {
    /// Whether the call succeeded.
    fn status(&self) -> Option<&common::Status>;
}

/// A request as bytes.
pub(crate) struct Encoded<C> {
    bytes: Bytes,
    of: PhantomData<fn() -> C>,
}

impl<C: Rpc> Encoded<C> {
    pub(crate) fn new(request: &C) -> Result<Self, Refusal> {
        let length = request.encoded_len();
        let announced = u32::try_from(length).map_err(|_| {
            Refusal::invalid(format!(
                "the request has {length} bytes, send fewer rows at a time"
            ))
        })?;
        let mut bytes = Vec::with_capacity(HEAD_BYTES + length);
        bytes.push(0);
        bytes.extend(announced.to_be_bytes());
        request
            .encode(&mut bytes)
            .expect("the buffer has room for the message");
        Ok(Self {
            bytes: bytes.into(),
            of: PhantomData,
        })
    }

    /// Number of bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}

/// Passes a request on and returns the answer.
type Transport =
    dyn Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync;

/// The public gRPC service.
#[derive(Clone)]
pub(crate) struct Grpc(Arc<Transport>);

impl Grpc {
    pub(crate) fn new<S>(service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send,
    {
        Self(Arc::new(move |request| {
            let mut service = service.clone();
            let answering = async move {
                let Ok(()) = poll_fn(|cx| service.poll_ready(cx)).await;
                let Ok(answer) = service.call(request).await;
                answer
            };
            answering.boxed()
        }))
    }

    /// Sends a request for this caller. Returns the answer as bytes.
    pub(crate) fn send<'a, C: Rpc>(
        &'a self,
        caller: &'a Caller,
        request: Encoded<C>,
    ) -> BoxFuture<'a, Result<Pieces, Refusal>> {
        Box::pin(self.exchange(caller, C::NAME, request.bytes))
    }

    async fn exchange(
        &self,
        caller: &Caller,
        name: &str,
        request: Bytes,
    ) -> Result<Pieces, Refusal> {
        let mut call = http::Request::new(Body::new(axum::body::Body::from(request)));
        *call.method_mut() = http::Method::POST;
        *call.version_mut() = http::Version::HTTP_2;
        *call.uri_mut() = http::Uri::try_from(format!("{SERVICE}{name}"))
            .expect("names of calls are valid in a path");
        *call.headers_mut() = caller.headers.clone();
        *call.extensions_mut() = caller.extensions.clone();
        let headers = call.headers_mut();
        let grpc = HeaderValue::from_static("application/grpc");
        headers.insert(header::CONTENT_TYPE, grpc);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let answer = (self.0)(call).await;
        check(answer.headers())?;
        let mut body = answer.into_body();
        let mut pieces = Pieces::default();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let frame = frame.map_err(|status| Refusal::of_grpc(&status))?;
            match frame.into_data() {
                Ok(data) => pieces.push(data),
                Err(frame) => frame.trailers_ref().map_or(Ok(()), check)?,
            }
        }
        if pieces.remaining() < HEAD_BYTES {
            return Err(Refusal::of_grpc(&Status::internal("no answer")));
        }
        pieces.advance(HEAD_BYTES);
        Ok(pieces)
    }
}

/// Reads an answer.
pub(crate) fn decode<A: Answer>(pieces: Pieces) -> Result<A, Refusal> {
    let answer = A::decode(pieces).map_err(|error| {
        tracing::error!(%error, "an answer of the gRPC service can't be decoded");
        Refusal::of_grpc(&Status::internal(
            "internal error, the log of the server says more",
        ))
    })?;
    answer.status().map_or(Ok(()), Refusal::of_status)?;
    Ok(answer)
}

/// The status of the call itself, in the headers or the trailers of a response.
fn check(headers: &http::HeaderMap) -> Result<(), Refusal> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != tonic::Code::Ok => Err(Refusal::of_grpc(&status)),
        _ => Ok(()),
    }
}

/// The bytes of an answer, in the pieces in which it was sent. A piece is released as soon as it was
/// read.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    pieces: VecDeque<Bytes>,
    remaining: usize,
}

impl Pieces {
    fn push(&mut self, piece: Bytes) {
        self.remaining += piece.len();
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        self.remaining -= count;
        while count > 0 {
            let first = self.pieces.front_mut().expect("`remaining` counts them");
            if count < first.len() {
                return first.advance(count);
            }
            count -= first.len();
            self.pieces.pop_front();
        }
    }

    /// Shares the bytes with the answer if they are in one piece.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        if let Some(first) = self.pieces.front().filter(|piece| piece.len() >= count) {
            let shared = first.slice(..count);
            self.advance(count);
            return shared;
        }
        let mut bytes = Vec::with_capacity(count);
        while bytes.len() < count {
            let chunk = self.chunk();
            let part = chunk.len().min(count - bytes.len());
            bytes.extend_from_slice(&chunk[..part]);
            self.advance(part);
        }
        bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_read_like_one_text() {
        let mut pieces = Pieces::default();
        for piece in ["ab", "", "cde", "f"] {
            pieces.push(piece.into());
        }
        assert_eq!(pieces.remaining(), 6);
        pieces.advance(1);
        assert_eq!(pieces.copy_to_bytes(1), "b");
        assert_eq!(pieces.chunk(), b"cde");
        assert_eq!(pieces.copy_to_bytes(4), "cdef");
        assert!(!pieces.has_remaining());
        assert_eq!(pieces.copy_to_bytes(0), "");
    }
}
