//! Client and server of the call with which processes compare their clocks. It also serves as the
//! probe of a link.
//!
//! The response does not wait for the catalog, because the round-trip time limits the precision of
//! the comparison.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use holdfast_node_api::calls::Idempotency;
use holdfast_proto::internal::node::{self as pb, clock_server};
use holdfast_runtime::{SteadyClock, steady_clock::Reading};
use holdfast_types::Code;
use holdfast_types::Failure;
use holdfast_wal_protocol::messages::ClusterId;
use tokio::sync::watch;
use tonic::{Request, Response, Status, metadata::MetadataMap};

use crate::{
    codec::{ReadClock, WireMessage},
    failure::to_status,
    handshake::Handshake,
    remote::Peer,
};

pub(crate) async fn read(peer: &Peer, incarnation: Option<u64>) -> Result<Reading, Failure> {
    let path = format!("/{}/Read", clock_server::SERVICE_NAME);
    peer.call(path, Idempotency::NoSideEffects, ReadClock { incarnation })
        .await
}

/// The receiving end of the probes of other members.
#[derive(Clone, Default)]
pub struct ProbeTarget {
    /// The incarnation of this process.
    pub incarnation: u64,
    /// The names of the members whose probes have arrived.
    pub probed_by: watch::Sender<BTreeSet<String>>,
}

impl ProbeTarget {
    fn receive(&self, caller: String, expected: u64) -> Result<(), Failure> {
        if expected != self.incarnation {
            return Err(Failure::new(
                Code::Unavailable,
                "another process answers at this address",
            ));
        }
        self.probed_by.send_if_modified(|all| all.insert(caller));
        Ok(())
    }
}

pub(crate) struct ClockService {
    pub(crate) probes: ProbeTarget,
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
            .and_then(|caller| {
                request.get_ref().incarnation.map_or(Ok(()), |expected| {
                    self.probes.receive(caller.node, expected)
                })
            })
            .and_then(|()| self.clock.reading().into_wire())
            .map(Response::new)
            .map_err(|failure| to_status(failure, MetadataMap::new()))
    }
}
