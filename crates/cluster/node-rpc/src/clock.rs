//! Client and server of the call with which processes compare their clocks.
//!
//! The response does not wait for the catalog, because the round-trip time limits the precision of
//! the comparison.

use std::sync::Arc;

use async_trait::async_trait;
use holdfast_node_api::calls::Idempotency;
use holdfast_proto::internal::node::{self as pb, clock_server};
use holdfast_runtime::{SteadyClock, steady_clock::Reading};
use holdfast_types::Failure;
use holdfast_wal_protocol::messages::ClusterId;
use tonic::{Request, Response, Status, metadata::MetadataMap};

use crate::{
    codec::{ReadClock, WireMessage},
    failure::to_status,
    handshake::Handshake,
    remote::Peer,
};

pub(crate) async fn read(peer: &Peer) -> Result<Reading, Failure> {
    let path = format!("/{}/Read", clock_server::SERVICE_NAME);
    peer.call(path, Idempotency::NoSideEffects, ReadClock).await
}

pub(crate) struct ClockService {
    pub(crate) clock: Arc<SteadyClock>,
    pub(crate) cluster: ClusterId,
}

#[async_trait]
impl clock_server::Clock for ClockService {
    async fn read(
        &self,
        request: Request<pb::ClockRequest>,
    ) -> Result<Response<pb::ClockReading>, Status> {
        Handshake::check(request.metadata(), self.cluster)
            .and_then(|_| self.clock.reading().into_wire())
            .map(Response::new)
            .map_err(|failure| to_status(failure, MetadataMap::new()))
    }
}
