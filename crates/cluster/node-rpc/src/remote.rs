//! The client: a [`NodeClients`] over gRPC.

use std::{collections::BTreeSet, pin::pin};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use holdfast_meta::Catalog;
use holdfast_node_api::{
    Coordinator, Importer, NodeClients, QueryNode, StreamNode, Topology, Worker,
    calls::{Call, Handle, Idempotency, Service},
};
use holdfast_proto::{
    codec::decode_bounded,
    decoded_size::Measured,
    unary::{AnyCodec, Outgoing},
};
use holdfast_runtime::{blocking::SHORT_MESSAGE_BYTES_MAX, steady_clock::Reading, trace_context};
use holdfast_tls::Connector;
use holdfast_types::{Code, CollectionId, Failure};
use holdfast_wal_protocol::messages::ClusterId;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Status, client::Grpc, codegen::Bytes};

use crate::{
    catalog_sync::CatalogSync,
    codec::WireMessage,
    connection::{CallConnection, Connection, origin},
    failure::{UPGRADE_FIRST, from_status, is_too_new},
    handshake::{self, Handshake, PROTOCOL},
    large_calls,
    limits::MESSAGE_BYTES_MAX,
};

/// Clients that are unreferenced and have been idle for this long are dropped when a new node is
/// contacted.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Larger requests use a separate connection, so that small ones do not wait behind them.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// A node whose answer takes longer than this becomes a [suspect](RemoteNodes::suspects).
const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// Calls the services of other processes.
///
/// Calls have no time limit. Each may take as long as its node answers pings; the client gives up
/// on a silent node after two seconds. A call fails with `Unavailable` if it certainly did not
/// start or changes nothing, and with `OutcomeUnknown` if the connection broke after it was sent.
/// Dropping the future of a call cancels the call on the other side.
pub struct RemoteNodes {
    caller: Arc<Caller>,
    connector: Connector,
    peers: Mutex<HashMap<String, KnownPeer>>,
}

struct KnownPeer {
    peer: Arc<Peer>,
    last_call: Instant,
}

/// The identity and catalog state that this process sends with its calls.
struct Caller {
    handshake: Handshake,
    catalog_sync: CatalogSync,
    /// The addresses of the calls that have broken or were slow.
    suspects: watch::Sender<BTreeSet<Arc<str>>>,
}

impl RemoteNodes {
    /// Creates the client of the process `node`. `catalog` is kept in sync with the nodes that it
    /// calls.
    #[must_use]
    pub fn new(cluster: ClusterId, node: impl Into<String>, catalog: Arc<Catalog>) -> Self {
        Self::with_protocol(PROTOCOL, cluster, node.into(), catalog)
    }

    pub(crate) fn with_protocol(
        protocol: u64,
        cluster: ClusterId,
        node: String,
        catalog: Arc<Catalog>,
    ) -> Self {
        let handshake = Handshake {
            protocol,
            cluster,
            node,
        };
        let catalog_sync = CatalogSync::new(catalog);
        Self {
            caller: Arc::new(Caller {
                handshake,
                catalog_sync,
                suspects: watch::Sender::default(),
            }),
            connector: Connector::default(),
            peers: Mutex::default(),
        }
    }

    /// Sets how connections are opened. By default they have no TLS.
    #[must_use]
    pub fn with_connector(self, connector: Connector) -> Self {
        Self { connector, ..self }
    }

    /// Reads the clock of the process at this address.
    ///
    /// # Errors
    /// `Unavailable` if the process does not answer, or its release lacks this call.
    pub async fn clock(&self, address: &str) -> Result<Reading, Failure> {
        crate::clock::read(&self.peer(address), None).await
    }

    /// Checks that the process with this incarnation answers at this address.
    ///
    /// # Errors
    /// No process answers, or another one. The reason does not repeat the address.
    pub async fn probe(&self, address: &str, incarnation: u64) -> Result<(), String> {
        let answer = crate::clock::read(&self.peer(address), Some(incarnation)).await;
        answer
            .map(drop)
            .map_err(|failure| failure.message.replace(&format!("node {address}: "), ""))
    }

    /// Waits until a call has broken or is slow, and returns the addresses of all such calls since the last
    /// time. Cancel safe.
    pub async fn suspects(&self) -> BTreeSet<Arc<str>> {
        let suspects = &self.caller.suspects;
        // The wait can't fail, because `self` holds the sender.
        drop(suspects.subscribe().wait_for(|all| !all.is_empty()).await);
        suspects.send_replace(BTreeSet::new())
    }

    /// Returns a client for the import service of the worker at `address`.
    #[must_use]
    pub fn importer(&self, address: &str) -> Arc<dyn Importer> {
        self.client::<dyn Importer>(address)
    }

    fn client<S: Service + ?Sized>(&self, address: &str) -> Arc<Client> {
        Arc::new(Client {
            peer: self.peer(address),
            service: S::NAME,
        })
    }

    fn peer(&self, address: &str) -> Arc<Peer> {
        let now = Instant::now();
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = peers.get_mut(address) {
            known.last_call = now;
            return Arc::clone(&known.peer);
        }
        peers.retain(|_, known| {
            Arc::strong_count(&known.peer) > 1 || now.duration_since(known.last_call) < IDLE_MAX
        });
        let peer = Arc::new(Peer::new(
            address,
            &self.connector,
            Arc::clone(&self.caller),
        ));
        let known = KnownPeer {
            peer: Arc::clone(&peer),
            last_call: now,
        };
        peers.insert(address.to_owned(), known);
        peer
    }
}

impl NodeClients for RemoteNodes {
    fn stream_node(&self, address: &str) -> Arc<dyn StreamNode> {
        self.client::<dyn StreamNode>(address)
    }

    fn query_node(&self, address: &str) -> Arc<dyn QueryNode> {
        self.client::<dyn QueryNode>(address)
    }

    fn coordinator(&self, address: &str) -> Arc<dyn Coordinator> {
        self.client::<dyn Coordinator>(address)
    }

    fn worker(&self, address: &str) -> Arc<dyn Worker> {
        self.client::<dyn Worker>(address)
    }
}

/// A client of a service in another process.
struct Client {
    peer: Arc<Peer>,
    service: &'static str,
}

impl Topology for Client {}

#[async_trait]
impl<C: Call> Handle<C> for Client
where
    C::Request: WireMessage<Wire = C::WireRequest>,
    C::Answer: WireMessage<Wire = C::WireAnswer>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let path = format!("/{}/{}", self.service, C::NAME);
        self.peer.call(path, C::IDEMPOTENCY, request).await
    }
}

/// The connections to another process.
pub(crate) struct Peer {
    address: Arc<str>,
    small: Arc<Connection>,
    large: Arc<Connection>,
    caller: Arc<Caller>,
}

impl Peer {
    fn new(address: &str, connector: &Connector, caller: Arc<Caller>) -> Self {
        let address: Arc<str> = address.into();
        Self {
            small: Connection::new(Arc::clone(&address), connector.clone()),
            large: Connection::new(Arc::clone(&address), connector.clone()),
            address,
            caller,
        }
    }

    /// Makes the call with this gRPC path.
    pub(crate) async fn call<Q, A>(
        &self,
        path: String,
        idempotency: Idempotency,
        question: Q,
    ) -> Result<A, Failure>
    where
        Q: WireMessage<Wire: 'static>,
        A: WireMessage<Wire: Measured + 'static>,
    {
        let only_reads = idempotency == Idempotency::NoSideEffects;
        let only = question.only_collection();
        let explanation = question.explanation();
        let message = Outgoing::new(question.into_wire()?);
        let answer = self.exchange(path, idempotency, only, message).await?;
        let answer = decode_bounded(answer).map_err(|status| self.broken(!only_reads, &status))?;
        A::from_answer(answer, explanation.as_ref()).map_err(|malformed| {
            let code = if only_reads {
                Code::Internal
            } else {
                Code::OutcomeUnknown
            };
            self.failure(code, format_args!("its answer is malformed: {malformed}"))
        })
    }

    /// Sends a request and returns the undecoded answer. This is the non-generic part of a call.
    async fn exchange(
        &self,
        path: String,
        idempotency: Idempotency,
        only: Option<CollectionId>,
        message: Outgoing,
    ) -> Result<Bytes, Failure> {
        let only_reads = idempotency == Idempotency::NoSideEffects;
        let path = http::uri::PathAndQuery::try_from(path)
            .map_err(|error| Failure::internal(format!("the path of a call: {error}")))?;
        let bytes = message.bytes();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the request takes {bytes} bytes between nodes, more than the maximum of {MESSAGE_BYTES_MAX}"
            )));
        }
        let Caller {
            handshake,
            catalog_sync,
            suspects: _,
        } = &*self.caller;
        let mut request = Request::new(message);
        handshake.write_to(request.metadata_mut());
        if idempotency == Idempotency::ByRequestId {
            handshake::write_attempt(request.metadata_mut());
        }
        trace_context::inject(request.metadata_mut().as_mut());
        handshake::write_revision(request.metadata_mut(), catalog_sync.revision(only));
        if bytes > SHORT_MESSAGE_BYTES_MAX {
            large_calls::mark(request.metadata_mut());
        }
        let connection = if bytes > SMALL_BYTES_MAX {
            &self.large
        } else {
            &self.small
        };
        let call = CallConnection::new(connection);
        let sent = call.sent();
        // The connection is always ready.
        let mut grpc = Grpc::with_origin(call, origin())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mut answering = pin!(grpc.unary(request, path, AnyCodec::default()));
        let answer = match tokio::time::timeout(SUSPECT_AFTER, &mut answering).await {
            Ok(answer) => answer,
            Err(_) => {
                self.suspect();
                answering.await
            }
        };

        let metadata = match &answer {
            Ok(response) => response.metadata(),
            Err(status) => status.metadata(),
        };
        if let Err(behind) = catalog_sync.wait_for(handshake::revision(metadata)).await {
            // A read that follows an outdated definition may leave out a partition, and a write may
            // have gone to a collection that has lost its name.
            if only.is_some() && answer.is_ok() {
                return Err(if only_reads {
                    behind
                } else {
                    Failure::new(Code::OutcomeUnknown, behind.message)
                });
            }
            // Any other call was executed, so its answer counts.
            tracing::debug!(node = &*self.address, %behind, "using an answer although this node's catalog is behind");
        }
        match answer {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(match from_status(&status) {
                Some(failure) if only_reads && is_too_new(&failure) => {
                    let why = failure.message;
                    self.failure(Code::Unsupported, format_args!("{UPGRADE_FIRST} ({why})"))
                }
                Some(failure) => failure,
                // The peer lacks this service or method. Another node may have it.
                None if status.code() == tonic::Code::Unimplemented => {
                    let why = match status.message() {
                        "" => "it does not know this call: if it runs an older release, upgrade it",
                        why => why,
                    };
                    self.failure(Code::Unavailable, format_args!("{why}"))
                }
                None => self.broken(sent.load(Ordering::Acquire) && !only_reads, &status),
            }),
        }
    }

    /// The failure of a call whose answer did not arrive.
    fn broken(&self, may_have_effect: bool, status: &Status) -> Failure {
        self.suspect();
        let code = if may_have_effect {
            Code::OutcomeUnknown
        } else {
            Code::Unavailable
        };
        self.failure(code, format_args!("{}", status.message()))
    }

    fn suspect(&self) {
        self.caller
            .suspects
            .send_if_modified(|all| all.insert(Arc::clone(&self.address)));
    }

    fn failure(&self, code: Code, why: std::fmt::Arguments<'_>) -> Failure {
        Failure::new(code, format!("node {}: {why}", self.address))
    }
}
