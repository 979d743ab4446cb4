//! Fakes of the roles, generated from proto/internal. A test implements the calls that it expects,
//! and every other call fails.
#![allow(
    unused_variables,
    clippy::missing_errors_doc,
    reason = "generated code"
)]

use std::sync::Arc;

use crate::{Topology, calls::*, signatures::*};

/// Adapts a fake so that it implements the real service's trait.
struct Fake<F: ?Sized>(Arc<F>);

#[async_trait]
impl<C: Call, F: Handle<C> + ?Sized> Handle<C> for Fake<F> {
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        F::handle(&self.0, request).await
    }
}

impl<F: Topology + ?Sized> Topology for Fake<F> {
    fn owner(&self, channel: ChannelId) -> Option<Arc<str>> {
        self.0.owner(channel)
    }

    fn nodes(&self) -> Vec<Arc<str>> {
        self.0.nodes()
    }
}

fn unexpected<T>(call: &str) -> Result<T, Failure> {
    Err(Failure::internal(format!(
        "the test does not expect {call}"
    )))
}

include!(concat!(env!("OUT_DIR"), "/fakes.rs"));
