//! Sessions with log-nodes. Each node has two bidirectional streams, one of them for heartbeats. A
//! stream is opened when it is first needed, and again after it broke.
//!
//! Messages may get lost with a session. The state machines retry requests that are not answered,
//! so nothing is retried here.

use std::{
    collections::{BTreeMap, HashSet},
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use holdfast_proto::internal::log_node::{self as pb, log_node_client::LogNodeClient};
use holdfast_types::{ChannelId, limits::MAX_NODE_MESSAGE_BYTES};
use holdfast_wal_codec::{reply_from_wire, request_to_wire};
use holdfast_wal_protocol::messages::{Answer, Ask, PROTOCOL, Reject, Reply, Request};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    task::AbortHandle,
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Streaming;

use crate::{
    connect::{Connect, TrafficClass},
    registry::Nodes,
};

/// Capacity of a session's queue. Further requests are dropped, as on a lossy network.
const QUEUE: usize = 8192;
/// Time between attempts to reach a node.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Time between attempts to reach a node of another cluster or protocol version, which only an
/// operator can fix.
const RETRY_REFUSED_AFTER: Duration = Duration::from_secs(1);

/// What a session reports.
#[derive(Debug)]
pub(crate) enum SessionEvent {
    /// A log-node answered.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// The session broke. Not reported for the stream of heartbeats, as these are repeated anyway.
    Broken {
        /// The log-node's name.
        node: Arc<str>,
    },
}

/// Receives what sessions report.
pub(crate) trait Inbox: Clone + Send + Sync + 'static {
    /// Handles an event; may wait until there is space for it. Returns false if no more events are
    /// wanted.
    fn take(&self, arrived: SessionEvent) -> impl Future<Output = bool> + Send;
}

impl Inbox for mpsc::Sender<SessionEvent> {
    async fn take(&self, arrived: SessionEvent) -> bool {
        self.send(arrived).await.is_ok()
    }
}

/// How sessions are established.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) nodes: watch::Receiver<Nodes>,
}

/// The sessions of one state machine.
#[derive(Debug)]
pub(crate) struct Sessions<I = mpsc::Sender<SessionEvent>> {
    network: Network,
    inbox: I,
    /// Uses the connections that all writers of this process share.
    shared: bool,
    sessions: BTreeMap<(Arc<str>, TrafficClass), Session>,
}

/// Chooses the stream for a request. A node's two streams are not ordered relative to each other.
/// That is safe, because the node checks each request against its promise.
fn class(ask: &Ask) -> TrafficClass {
    match ask {
        Ask::Heartbeat(_) | Ask::Seal(_) => TrafficClass::Heartbeats,
        Ask::Hello { .. }
        | Ask::Append(_)
        | Ask::Repair(_)
        | Ask::Finish(_)
        | Ask::Inspect(_)
        | Ask::Read(_)
        | Ask::Trim { .. } => TrafficClass::Entries,
    }
}

#[derive(Debug)]
struct Session {
    requests: Requests,
    task: AbortHandle,
}

/// The sender of a session's queue. Each session has its own queue, which its connection reads
/// from.
type Requests = Arc<Mutex<mpsc::Sender<Request>>>;

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<I: Inbox> Sessions<I> {
    /// Starts without sessions. Events go to `inbox`.
    pub(crate) fn new(network: Network, inbox: I) -> Self {
        Self {
            network,
            inbox,
            shared: false,
            sessions: BTreeMap::new(),
        }
    }

    /// Like [`Self::new`], but uses the connections that all writers of this process share.
    pub(crate) fn shared(network: Network, inbox: I) -> Self {
        Self {
            shared: true,
            ..Self::new(network, inbox)
        }
    }

    /// Queues a request. If the queue is full, the request is dropped. Never waits.
    pub(crate) fn send(&mut self, to: &Arc<str>, request: Request) {
        let class = class(&request.ask);
        let session = self.sessions.entry((Arc::clone(to), class));
        let session = session.or_insert_with(|| {
            let (requests, queue) = mpsc::channel(QUEUE);
            let requests = Arc::new(Mutex::new(requests));
            let task = SessionTask {
                node: Arc::clone(to),
                class,
                network: self.network.clone(),
                requests: Arc::clone(&requests),
                inbox: self.inbox.clone(),
                shared: self.shared,
            };
            let task = tokio::spawn(task.run(queue)).abort_handle();
            Session { requests, task }
        });
        if session.requests.lock().try_send(request).is_err() {
            metrics::counter!("holdfast_quorum_wal_dropped_requests_total").increment(1);
        }
    }
}

/// Why a session ended.
enum Ended {
    /// The connection broke, or the node closed it.
    Broken(String),
    /// The node refuses this process, and will refuse it again.
    Refused,
}

/// Runs the sessions with one node, one after the other, until no more requests can come.
struct SessionTask<I> {
    node: Arc<str>,
    class: TrafficClass,
    network: Network,
    requests: Requests,
    inbox: I,
    shared: bool,
}

impl<I: Inbox> SessionTask<I> {
    async fn run(self, mut queue: mpsc::Receiver<Request>) {
        while let Some(first) = queue.recv().await {
            let pause = match self.session(first, queue).await {
                Ended::Broken(error) => {
                    tracing::debug!(node = %self.node, error, "a session with a log-node ended");
                    RETRY_AFTER
                }
                Ended::Refused => RETRY_REFUSED_AFTER,
            };
            // The queue is replaced before the failure is reported, so that requests sent again
            // wait for the next session.
            let (requests, next) = mpsc::channel(QUEUE);
            *self.requests.lock() = requests;
            queue = next;
            let broken = SessionEvent::Broken {
                node: Arc::clone(&self.node),
            };
            if self.class == TrafficClass::Entries && !self.inbox.take(broken).await {
                return;
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn session(&self, first: Request, queue: mpsc::Receiver<Request>) -> Ended {
        let mut replies = match self.open(first, queue).await {
            Ok(replies) => replies,
            Err(error) => return Ended::Broken(error),
        };
        let mut logged = HashSet::new();
        loop {
            let reply = match replies.message().await {
                Ok(Some(reply)) => reply,
                Ok(None) => return Ended::Broken("the node ended the session".to_owned()),
                Err(error) => return Ended::Broken(error.to_string()),
            };
            let reply = match reply_from_wire(reply) {
                Ok(reply) => reply,
                Err(error) => return Ended::Broken(format!("a malformed reply: {error}")),
            };
            log_refusal(&self.node, &reply, &mut logged);
            if let Answer::Rejected { why, .. } = &reply.answer
                && why.ends_session()
            {
                return Ended::Refused;
            }
            let reply = SessionEvent::Reply {
                from: Arc::clone(&self.node),
                reply,
            };
            if !self.inbox.take(reply).await {
                return Ended::Broken("the session is not needed any more".to_owned());
            }
        }
    }

    /// Sends the handshake. The connection then reads from the queue directly, so no other task has
    /// to pass on an append.
    async fn open(
        &self,
        first: Request,
        queue: mpsc::Receiver<Request>,
    ) -> Result<Streaming<pb::Reply>, String> {
        let address = self
            .network
            .nodes
            .borrow()
            .address(&self.node)
            .map(str::to_owned);
        let address = address.ok_or("the node is not registered")?;
        let channel = if self.shared {
            self.network.connect.shared(&address, self.class)
        } else {
            self.network.connect.channel(&address)
        };
        let channel = channel.map_err(|e| format!("{address}: {e}"))?;
        let mut client = LogNodeClient::new(channel)
            .max_decoding_message_size(MAX_NODE_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_NODE_MESSAGE_BYTES);
        let hello = Request {
            ask: Ask::Hello { protocol: PROTOCOL },
            ..first.clone()
        };
        let requests = tokio_stream::iter([hello, first]).chain(ReceiverStream::new(queue));
        let requests = requests.map(|request| request_to_wire(&request));
        let answered = client.session(requests).await.map_err(|e| e.to_string())?;
        Ok(answered.into_inner())
    }
}

/// Logs refusals, once per session, log and reason: every message in flight is refused in the same
/// way.
fn log_refusal(node: &str, reply: &Reply, logged: &mut HashSet<(ChannelId, Discriminant<Reject>)>) {
    if let Answer::Rejected { log, why, .. } = &reply.answer {
        if !logged.insert((*log, discriminant(why))) {
            return;
        }
        match why {
            Reject::Cluster | Reject::Protocol { .. } => {
                tracing::error!(
                    node, %log, %why,
                    "a log-node refuses all requests of this process"
                );
            }
            Reject::LostEntries { .. } => {
                tracing::error!(
                    node, %log, %why,
                    "a log-node has lost entries that it acknowledged"
                );
            }
            Reject::ReadOnly
            | Reject::Storage { .. }
            | Reject::Damaged
            | Reject::TooLarge { .. }
            | Reject::CorruptEntry { .. } => {
                tracing::warn!(node, %log, %why, "a log-node refuses a request");
            }
            Reject::Fenced { .. }
            | Reject::Behind { .. }
            | Reject::Busy
            | Reject::Full
            | Reject::Unknown
            | Reject::Ended { .. }
            | Reject::Trimmed { .. } => {
                tracing::debug!(node, %log, %why, "a log-node refuses a request");
            }
        }
    }
}
