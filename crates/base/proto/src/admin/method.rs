//! A constant for each declared call, for its client and its handler.

use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use tonic::Status;

/// A call with the request `Q` and the answer `A`.
pub struct Method<Q, A> {
    /// The call's gRPC path.
    pub path: &'static str,
    types: PhantomData<fn(Q) -> A>,
}

impl<Q: Message + Default, A: Message> Method<Q, A> {
    /// Decodes the call's request.
    pub fn request(&self, bytes: Bytes) -> Result<Q, Status> {
        crate::codec::decode(bytes)
    }

    /// Encodes the call's response.
    pub fn answer(&self, answer: &A) -> Bytes {
        answer.encode_to_vec().into()
    }
}

include!(concat!(env!("OUT_DIR"), "/methods.rs"));
