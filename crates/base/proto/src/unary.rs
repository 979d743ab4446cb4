//! Unary gRPC calls, with one copy of tonic's code for all of them.
//!
//! tonic is generic over both messages of a call, so it would be compiled again for each of some
//! 400 clients and servers. Here it sees only [`Outgoing`] and bytes. Generated code uses this module.

use std::fmt;

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::{
    Request, Response, Status,
    body::Body,
    client::{self, GrpcService},
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{Body as HttpBody, BoxFuture, StdError, http},
    server::UnaryService,
};

/// Decodes a message: one of the `decode` functions in [`crate::codec`].
pub type Decode<M> = fn(Bytes) -> Result<M, Status>;

/// A message of any type that is to be sent.
pub struct Outgoing {
    message: Box<dyn Encode>,
    bytes: usize,
}

trait Encode: Send + Sync {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode_raw(buffer);
    }
}

impl Outgoing {
    /// Erases the type of a message.
    pub fn new(message: impl Message + 'static) -> Self {
        Self {
            bytes: message.encoded_len(),
            message: Box::new(message),
        }
    }

    /// The encoded size of the message.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a message of {} bytes", self.bytes)
    }
}

/// Sends messages of any type, and receives them as bytes, without a copy.
#[derive(Debug, Default)]
pub struct AnyCodec {}

impl Codec for AnyCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self {}
    }

    fn decoder(&mut self) -> Self {
        Self {}
    }
}

impl Encoder for AnyCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, item: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(item.bytes);
        item.message.encode_to(buffer);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Makes a call.
///
/// # Errors
/// The call fails, or its answer can't be decoded.
pub async fn call<T, A>(
    client: &mut client::Grpc<T>,
    request: Request<Outgoing>,
    path: http::uri::PathAndQuery,
    codec: AnyCodec,
    decode: Decode<A>,
) -> Result<Response<A>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let (metadata, bytes, extensions) = client.unary(request, path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

type Answering<A> = BoxFuture<Response<A>, Status>;

/// A server's handler of any call.
pub struct Handler(Box<dyn FnMut(Request<Bytes>) -> Answering<Outgoing> + Send>);

impl Handler {
    /// Erases the request and response types of a handler.
    pub fn new<Q: 'static, A: Message + 'static>(
        mut method: impl UnaryService<Q, Response = A, Future = Answering<A>> + Send + 'static,
        decode: Decode<Q>,
    ) -> Self {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            match decode(bytes) {
                Ok(message) => {
                    erase(method.call(Request::from_parts(metadata, extensions, message)))
                }
                Err(status) => Box::pin(std::future::ready(Err(status))),
            }
        }))
    }
}

fn erase<A: Message + 'static>(answer: Answering<A>) -> Answering<Outgoing> {
    Box::pin(async move { Ok(answer.await?.map(Outgoing::new)) })
}

impl UnaryService<Bytes> for Handler {
    type Response = Outgoing;
    type Future = Answering<Outgoing>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}
