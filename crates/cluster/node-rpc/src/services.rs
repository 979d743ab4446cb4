//! The server: offers the services of this process to others.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_meta::Catalog;
use holdfast_node_api::{Coordinator, Importer, QueryNode, StreamNode, Worker};
use holdfast_proto::{internal::node::clock_server::ClockServer, unary::Outgoing};
use holdfast_runtime::{CpuPool, SteadyClock, trace_context};
use holdfast_types::{CollectionId, Failure};
use holdfast_wal_protocol::messages::ClusterId;
use tonic::{Response, Status, metadata::MetadataMap, service::Routes, transport::Server};
use tracing::Instrument;

use crate::ProbeTarget;
use crate::{
    catalog_sync::CatalogSync,
    clock::ClockService,
    codec::Malformed,
    dispatch::Dispatcher,
    failure::to_status,
    handshake::{self, Handshake},
    large_calls::LargeCalls,
    limits::{
        CALLER_KEEPALIVE_INTERVAL, CALLS_MAX, CONNECTION_WINDOW, FRAME_BYTES_MAX,
        KEEPALIVE_TIMEOUT, MESSAGE_BYTES_MAX, STREAM_WINDOW,
    },
};

/// The services of this process.
#[derive(Clone, Default)]
pub struct Services {
    /// The stream-node.
    pub stream_node: Option<Arc<dyn StreamNode>>,
    /// The query-node.
    pub query_node: Option<Arc<dyn QueryNode>>,
    /// The coordinator.
    pub coordinator: Option<Arc<dyn Coordinator>>,
    /// The worker.
    pub worker: Option<Arc<dyn Worker>>,
    /// The worker's service for bulk imports.
    pub importer: Option<Arc<dyn Importer>>,
    /// The clock, which other processes compare with their own.
    pub clock: Option<Arc<SteadyClock>>,
    /// Answers the probes of other members, which arrive as calls to the clock.
    pub probes: ProbeTarget,
    /// The pool of these services, in which databases take turns.
    pub pool: Option<Arc<CpuPool>>,
}

/// The settings of a server for clients that use [`crate::RemoteNodes`]. If the server is given
/// connections instead of an address, whoever accepts them must set `TCP_NODELAY`.
#[must_use]
pub fn server() -> Server {
    Server::builder()
        .trace_fn(trace_context::server_span)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(CALLS_MAX)
        .http2_keepalive_interval(Some(CALLER_KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
}

/// The services as routes of a tonic server: `server().add_routes(routes(...))`.
///
/// A call is refused if the caller belongs to another cluster or uses another protocol version.
/// Otherwise it waits until `catalog` has caught up with the caller's changes that the call depends
/// on.
#[must_use]
pub fn routes(services: Services, cluster: ClusterId, catalog: Arc<Catalog>) -> Routes {
    let Services {
        stream_node,
        query_node,
        coordinator,
        worker,
        importer,
        clock,
        probes,
        pool,
    } = services;
    let gate = Arc::new(Gate {
        cluster,
        pool,
        catalog_sync: CatalogSync::new(catalog),
    });
    let mut routes = Routes::builder();
    macro_rules! serve {
        ($($service:ident),*) => {
            $(if let Some(service) = $service {
                routes.add_service(LargeCalls(Dispatcher::new(service, Arc::clone(&gate))));
            })*
        };
    }
    serve!(stream_node, query_node, coordinator, worker, importer);
    if let Some(clock) = clock {
        routes.add_service(ClockServer::new(ClockService {
            probes,
            clock,
            cluster,
        }));
    }
    routes.routes()
}

/// Turns a decoded request into its work, once the call has passed the gate.
pub(crate) type Begin = Box<dyn FnOnce() -> Result<Work, Malformed> + Send>;

/// A call of any type that has not been polled yet.
pub(crate) struct Work {
    /// Set if the call depends only on this collection's definition.
    pub(crate) only: Option<CollectionId>,
    pub(crate) answer: BoxFuture<'static, Result<Outgoing, Failure>>,
}

/// Checks every call before it reaches the service.
pub(crate) struct Gate {
    cluster: ClusterId,
    catalog_sync: CatalogSync,
    pool: Option<Arc<CpuPool>>,
}

impl Gate {
    /// Answers a call. Its work is dropped when the caller is gone.
    pub(crate) async fn answer(
        &self,
        metadata: &MetadataMap,
        begin: Begin,
    ) -> Result<Response<Outgoing>, Status> {
        let mut only = None;
        let answer = self.work(metadata, begin, &mut only).await;
        let mut metadata = MetadataMap::new();
        handshake::write_revision(&mut metadata, self.catalog_sync.revision(only));
        match answer {
            Ok(message) => Ok(Response::from_parts(metadata, message, Default::default())),
            Err(failure) => Err(to_status(failure, metadata)),
        }
    }

    async fn work(
        &self,
        metadata: &MetadataMap,
        begin: Begin,
        only: &mut Option<CollectionId>,
    ) -> Result<Outgoing, Failure> {
        metrics::counter!("holdfast_node_rpc_calls_total").increment(1);
        let caller = Handshake::check(metadata, self.cluster)?;
        self.catalog_sync
            .wait_for(handshake::revision(metadata))
            .await?;
        let work = begin().map_err(|e| {
            Failure::internal(format!("malformed request from {}: {e}", caller.node))
        })?;
        let span = tracing::debug_span!("call", from = caller.node);
        *only = work.only;
        let answer = match handshake::attempt(metadata) {
            Some(attempt) => Box::pin(attempt.scope(work.answer)),
            None => work.answer,
        };
        let answer = answer.instrument(span);
        let database = |id| {
            Some(
                self.catalog_sync
                    .catalog
                    .snapshot()
                    .collection(id)?
                    .database
                    .0,
            )
        };
        let answer = match &self.pool {
            Some(pool) => pool.serve(work.only.and_then(database), answer).await?,
            None => answer.await?,
        };
        let bytes = answer.bytes();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the answer takes {bytes} bytes between nodes, more than the maximum of {MESSAGE_BYTES_MAX}: request less at a time"
            )));
        }
        Ok(answer)
    }
}
