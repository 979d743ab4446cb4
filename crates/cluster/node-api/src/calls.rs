//! Calls as types, for code that treats all calls alike: clients, servers, routers and fakes.
//!
//! A type that implements [`Handle`] for all calls of a service also implements that service's
//! trait, and the trait object implements [`Handle`] for each call. So one generic method can
//! forward every call.

use std::fmt::Debug;

use async_trait::async_trait;
use holdfast_proto::decoded_size::Measured;
use holdfast_types::{Code, Failure};

use crate::signatures::*;

/// A call that proto/internal declares.
pub trait Call: 'static {
    /// The call's name within its service.
    const NAME: &'static str;
    /// Whether the call is safe to send again.
    const IDEMPOTENCY: Idempotency;
    /// The call's arguments, as one value.
    type Request: Clone + Debug + Send + Sync + 'static;
    /// The call's result.
    type Answer: Send + 'static;
    /// The protobuf message that carries the request between processes.
    type WireRequest: prost::Message + Measured + Default + 'static;
    /// The protobuf message that carries the result between processes.
    type WireAnswer: prost::Message + Measured + Default + 'static;
}

/// The effect of sending a call twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// The call only reads.
    NoSideEffects,
    /// Repeating the call succeeds, and changes nothing more.
    Idempotent,
    /// The call carries a request id, by which the receiver recognizes a repeat.
    ByRequestId,
    /// Repeating the call would fail, or do more than was asked.
    NotIdempotent,
}

impl Idempotency {
    /// Whether retrying a call after `failure` is safe and may succeed.
    #[must_use]
    pub fn allows_retry(self, failure: &Failure) -> bool {
        match failure.code {
            // These codes guarantee that the call had no effect.
            Code::NotOwner | Code::Unavailable => true,
            Code::OutcomeUnknown => self != Self::NotIdempotent,
            _ => false,
        }
    }
}

/// Wraps a generated message that is sent without conversion to a domain type.
#[derive(Clone, Debug)]
pub struct AsIs<M>(pub M);

/// Answers the call `C`, or passes it on.
#[async_trait]
pub trait Handle<C: Call>: Send + Sync {
    /// Makes the call.
    ///
    /// # Errors
    /// Any error that the call returns.
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure>;
}

/// Implemented by the trait object of each role's service.
pub trait Service {
    /// The name of the role's gRPC service.
    const NAME: &'static str;
}

/// A service that exposes its calls to a visitor of type `V`.
pub trait Calls<V>: Service {
    /// Calls `visitor` once for each call of the service.
    fn visit_all(visitor: &mut V);
}

/// A visitor's action for the call `C`, such as registering a route.
pub trait Visit<C: Call> {
    /// Runs the visitor's action for the call `C`.
    fn visit(&mut self);
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));
