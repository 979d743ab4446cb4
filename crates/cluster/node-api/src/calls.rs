//! Calls as types, for code that treats all calls alike: clients, servers, routers and fakes.
//!
//! Whatever implements [`Handle`] for all calls of a service implements the trait of that service,
//! and the trait object handles each of its calls. So one generic method forwards them all.

use std::fmt::Debug;

use async_trait::async_trait;
use holdfast_proto::decoded_size::Measured;
use holdfast_types::{Code, Failure};

use crate::signatures::*;

/// A call that proto/internal declares.
pub trait Call: 'static {
    /// Its name within its service.
    const NAME: &'static str;
    /// Whether it may be sent again.
    const IDEMPOTENCY: Idempotency;
    /// Its arguments, as one value.
    type Request: Clone + Debug + Send + Sync + 'static;
    /// Its result.
    type Answer: Send + 'static;
    /// The request between processes.
    type WireRequest: prost::Message + Measured + Default + 'static;
    /// The answer between processes.
    type WireAnswer: prost::Message + Measured + Default + 'static;
}

/// What it does to send a call twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// The call only reads.
    NoSideEffects,
    /// The second call succeeds, and changes nothing more.
    Idempotent,
    /// The call carries a request id, by which the coordinator recognizes the second one.
    ByRequestId,
    /// The second call would fail, or do more than was asked.
    NotIdempotent,
}

impl Idempotency {
    /// Whether a call may be sent again after this failure, and may succeed then.
    #[must_use]
    pub fn allows_retry(self, failure: &Failure) -> bool {
        match failure.code {
            // Certainly nothing was done.
            Code::NotOwner | Code::Unavailable => true,
            Code::OutcomeUnknown => self != Self::NotIdempotent,
            _ => false,
        }
    }
}

/// A generated message that is sent as it is.
#[derive(Clone, Debug)]
pub struct AsIs<M>(pub M);

/// Answers the call `C`, or passes it on.
#[async_trait]
pub trait Handle<C: Call>: Send + Sync {
    /// Makes the call.
    ///
    /// # Errors
    /// Those of the call.
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure>;
}

/// The trait object of a role.
pub trait Service {
    /// The name of its gRPC service.
    const NAME: &'static str;
}

/// A service that exposes its calls to a visitor of type `V`.
pub trait Calls<V>: Service {
    /// Has `visitor` visit each call.
    fn visit_all(visitor: &mut V);
}

/// Does something for the call `C`, such as giving it a route.
pub trait Visit<C: Call> {
    /// Does it.
    fn visit(&mut self);
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));
