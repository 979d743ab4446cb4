//! Tests of client and server over real connections: every call, catalogs that lag, refused
//! callers, and nodes that die.

mod calls;
mod echo;
mod lagging;
mod lost;
mod samples;
mod wire;

use std::{future::Future, net::SocketAddr, sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_meta::{Catalog, MemoryStore, MetaStore};
use holdfast_types::{Code, Timestamp};
use holdfast_wal_protocol::messages::ClusterId;
use tokio::{net::TcpListener, runtime::Runtime, time::timeout};
use tonic::transport::server::TcpIncoming;
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::{RemoteNodes, Services, handshake::PROTOCOL, routes, server};
use echo::Echo;
use holdfast_node_api::{NodeClients, QueryNode, StreamNode};
use wire::Wire;

const CLUSTER: ClusterId = ClusterId([7; 16]);

/// Awaits `what` with a timeout. Nothing in these tests is slow, so a timeout means a bug.
async fn in_time<T>(what: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), what)
        .await
        .expect("the call ends in time")
}

async fn catalog(store: Arc<dyn MetaStore>) -> Arc<Catalog> {
    Catalog::open(store, Timestamp(1)).await.unwrap()
}

async fn separate_catalog() -> Arc<Catalog> {
    catalog(Arc::new(MemoryStore::new())).await
}

/// A simulated server process. Dropping it kills the server and all its connections.
struct Process {
    runtime: Option<Runtime>,
    address: SocketAddr,
    wire: Wire,
}

impl Process {
    fn start(services: Services, catalog: Arc<Catalog>) -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap(), services, catalog)
    }

    fn start_at(at: SocketAddr, services: Services, catalog: Arc<Catalog>) -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = std::net::TcpListener::bind(at).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let wire = Wire::default();
        let [connections, requests, answers] = [(); 3].map(|()| wire.clone());
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            let routes = routes(services, CLUSTER, catalog);
            let served = server()
                .layer(MapRequestLayer::new(move |r| requests.record_request(r)))
                .layer(MapResponseLayer::new(move |r| answers.record_answer(r)))
                .add_routes(routes)
                .serve_with_incoming(incoming.inspect(move |_| connections.record_connection()));
            served.await.unwrap();
        });
        Self {
            runtime: Some(runtime),
            address,
            wire,
        }
    }

    fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn all(echo: &Arc<Echo>) -> Services {
    Services {
        stream_node: Some(echo.clone()),
        query_node: Some(echo.clone()),
        coordinator: Some(echo.clone()),
        worker: Some(echo.clone()),
        ..Services::default()
    }
}

#[tokio::test]
async fn refused_callers_are_told_why() {
    let process = Process::start(all(&Arc::default()), separate_catalog().await);
    for (protocol, cluster, expect) in [
        (PROTOCOL, ClusterId([8; 16]), ["0707070707", "0808080808"]),
        (99, CLUSTER, ["version 1 ", "version 99"]),
    ] {
        let remote = RemoteNodes::with_protocol(
            protocol,
            cluster,
            "proxy-0".to_owned(),
            separate_catalog().await,
        );
        let node = remote.stream_node(&process.address());
        let refused = in_time(node.write(samples::write())).await.unwrap_err();
        assert_eq!(refused.code, Code::Unavailable);
        for expect in expect {
            assert!(refused.message.contains(expect), "{refused}");
        }
    }
}

#[tokio::test]
async fn a_call_to_a_missing_service_changes_nothing() {
    let echo: Arc<Echo> = Arc::default();
    let services = Services {
        query_node: Some(echo.clone()),
        ..Services::default()
    };
    let process = Process::start(services, separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let node = remote.stream_node(&process.address());
    let refused = in_time(node.write(samples::write())).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "{refused}");
    let node = remote.query_node(&process.address());
    in_time(node.search(samples::search())).await.unwrap();
    assert_eq!(echo.recorded().len(), 1);
}
