//! Accounts for the memory of a request, from its first byte to the end of its call.
//!
//! A request is read piece by piece, and each piece only when there is memory for it. So nothing is
//! read from a client whose write has to wait. A request that gets no memory in time is answered by
//! its own call, because clients look for failures there and not at the HTTP status.
//!
//! | module           | what it knows                                                  |
//! |------------------|----------------------------------------------------------------|
//! | `request`        | reads a request as far as there is memory for it, also decoded |
//! | `packing`        | compressed requests                                            |
//! | `unknown_fields` | fields that are newer than this release                        |

mod packing;
mod request;
mod unknown_fields;

use std::sync::Arc;

use bytes::Bytes;
use holdfast_runtime::Reservation;
use holdfast_types::Failure;
use http::request::Parts;
use tonic::{Status, body::Body};

pub(crate) use self::request::RequestReader;
use self::{
    request::{BufferedBody, ReadError},
    unknown_fields::UnknownFields,
};
use crate::{Proxy, call::Kind};

/// A request as it has arrived. It holds its memory until it is dropped.
#[derive(Default)]
pub(crate) struct Received {
    /// `None` if the request was not read. It then counts as an empty message.
    body: Option<BufferedBody>,
    _memory: Option<Reservation>,
    /// Why the request was not read. Its call answers with this.
    pub(crate) refusal: Option<Failure>,
}

impl Received {
    pub(crate) fn message_bytes(&self) -> usize {
        self.body.as_ref().map_or(0, BufferedBody::message_bytes)
    }

    /// Takes the message out. That copies it if it has arrived in several pieces.
    pub(crate) fn take_message(&mut self) -> Result<Bytes, Status> {
        let body = self.body.take();
        body.map_or(Ok(Bytes::new()), BufferedBody::into_message)
    }
}

impl RequestReader {
    pub(crate) fn of(proxy: &Proxy) -> Self {
        Self {
            unknown_fields: UnknownFields::new(proxy.options.refuse_unknown_fields),
            budget: Arc::clone(&proxy.budget),
            memory_wait_max: proxy.options.memory_wait_max,
            // gRPC writes the length of a message in four bytes.
            message_bytes_max: proxy.options.message_bytes_max.min(u32::MAX as usize),
        }
    }

    /// Reads the request of a call of this kind.
    ///
    /// # Errors
    /// The request is malformed or too large.
    pub(crate) async fn receive_for(
        &self,
        kind: Kind,
        head: &Parts,
        body: Body,
    ) -> Result<Received, Status> {
        let mut received = Received::default();
        if kind != Kind::UnbuiltStream {
            match self.read(kind.memory(), head, body).await {
                Ok((body, memory)) => {
                    received.body = Some(body);
                    received._memory = Some(memory);
                }
                Err(ReadError::Refused(refusal)) => received.refusal = Some(refusal),
                Err(ReadError::Malformed(status)) => return Err(status),
            }
        }
        packing::check(&head.headers)?;
        Ok(received)
    }
}
