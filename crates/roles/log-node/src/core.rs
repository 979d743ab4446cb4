//! The task that owns the state machine. Everything that happens to the node passes through its
//! queue.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{StreamExt, future::BoxFuture, stream::FuturesOrdered};
use holdfast_journal::{AppendError, ReadError};
use holdfast_runtime::Shutdown;
use holdfast_types::Lsn;
use holdfast_wal_protocol::{
    Entry, NodeImage,
    messages::{Answer, Entries, Read, Reject, Reply, Request},
    node::{Caller, FreeSpace, Node, NodeAction, NodeEvent, NodeOptions, Ticket},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::Instant,
};

use crate::{
    answers::{AnswerSender, Answers, answer_queue, refusal},
    device::Device,
    options::Options,
};

/// Maximum number of inputs in the task's queue. When it is full, sessions wait, and so do their
/// peers.
const QUEUE_LEN: usize = 1024;
/// Maximum number of disk reads that are running or waiting.
const READS_MAX: usize = 4096;

/// Inputs of the task.
enum Input {
    Joined(AnswerSender),
    Left(Caller),
    Request(Caller, Request),
    Status(oneshot::Sender<NodeStatus>),
}

/// A finished read of the disk.
struct ReadDone {
    caller: Caller,
    read: Read,
    through: Lsn,
    committed: Lsn,
    end: Option<Lsn>,
    result: Result<Vec<Entry>, ReadError>,
}

/// A request that resends entries, with the entries that the disk has at the same positions.
struct ComparisonDone {
    caller: Caller,
    request: Box<Request>,
    here: Result<Vec<Entry>, ReadError>,
}

/// The state of a log-node.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node's names and limits.
    pub options: NodeOptions,
    /// What the node's disk holds, without the entries.
    pub image: NodeImage,
    /// How full the disk is.
    pub free_space: FreeSpace,
    /// The disk failed, and the node only answers reads.
    pub read_only: bool,
}

/// A handle to a running log-node. Clones refer to the same node.
#[derive(Clone, Debug)]
pub struct LogNode {
    inputs: mpsc::Sender<Input>,
    callers: Arc<AtomicU64>,
    failed: watch::Receiver<bool>,
}

/// A peer's connection to the node.
#[derive(Debug)]
pub struct Session {
    caller: Caller,
    inputs: mpsc::Sender<Input>,
}

/// The node's task has ended.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the log-node is stopping")]
pub struct Stopped;

impl LogNode {
    /// Starts the task. It ends after the shutdown, once all submitted writes are decided.
    #[must_use]
    pub fn start(
        options: &Options,
        node: NodeOptions,
        device: Arc<dyn Device>,
        shutdown: &Shutdown,
    ) -> Self {
        let (inputs, queue) = mpsc::channel(QUEUE_LEN);
        let (fails, failed) = watch::channel(false);
        let task = Task {
            node: Node::open(node, device.image()),
            device,
            callers: BTreeMap::new(),
            writing: FuturesOrdered::new(),
            reopen_with: None,
            free_space: FreeSpace::Enough,
            fails,
            reading: JoinSet::new(),
            comparing: JoinSet::new(),
            began: Instant::now(),
            options: options.clone(),
        };
        drop(shutdown.spawn(task.run(queue, shutdown.clone())));
        Self {
            inputs,
            callers: Arc::default(),
            failed,
        }
    }

    /// Resolves when the disk fails and can no longer be written. Never resolves if the node ends
    /// first.
    pub fn disk_failed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut failed = self.failed.clone();
        async move {
            if failed.wait_for(|failed| *failed).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Resolves when the task has ended: after the shutdown, or because it panicked. From then on
    /// requests get no answer.
    pub async fn ended(&self) {
        self.inputs.closed().await;
    }

    /// Begins a session and returns its answers. They end if the peer reads too slowly.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn join(&self) -> Result<(Session, Answers), Stopped> {
        let caller = Caller(self.callers.fetch_add(1, Ordering::Relaxed));
        let (peer, answers) = answer_queue(caller);
        let session = Session {
            caller,
            inputs: self.inputs.clone(),
        };
        self.inputs
            .send(Input::Joined(peer))
            .await
            .map_err(|_| Stopped)?;
        Ok((session, answers))
    }

    /// The node's current state.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn status(&self) -> Result<NodeStatus, Stopped> {
        let (answer, status) = oneshot::channel();
        let asked = Input::Status(answer);
        self.inputs.send(asked).await.map_err(|_| Stopped)?;
        status.await.map_err(|_| Stopped)
    }
}

impl Session {
    /// Passes a request to the node. Waits while the node's queue is full.
    ///
    /// # Errors
    /// [`Stopped`].
    pub async fn request(&self, request: Request) -> Result<(), Stopped> {
        let input = Input::Request(self.caller, request);
        self.inputs.send(input).await.map_err(|_| Stopped)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let inputs = self.inputs.clone();
        let caller = self.caller;
        // `drop` cannot wait. Until the message arrives, the entry in `callers` costs little.
        if inputs.try_send(Input::Left(caller)).is_err()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            drop(runtime.spawn(async move { drop(inputs.send(Input::Left(caller)).await) }));
        }
    }
}

struct Task {
    node: Node,
    device: Arc<dyn Device>,
    callers: BTreeMap<Caller, AnswerSender>,
    /// Writes submitted to the disk, in order.
    writing: FuturesOrdered<BoxFuture<'static, (Ticket, Result<(), AppendError>)>>,
    /// Set when the journal refused something that the state machine relies on. The disk then gets
    /// no more work until all submitted writes are decided. After that the state machine starts
    /// again from what is durable, and assumes this much free space.
    reopen_with: Option<FreeSpace>,
    free_space: FreeSpace,
    /// Tells others that the disk failed.
    fails: watch::Sender<bool>,
    /// Running reads of the disk. They end with the task.
    reading: JoinSet<ReadDone>,
    /// Running reads of entries that a request repeats.
    comparing: JoinSet<ComparisonDone>,
    began: Instant,
    options: Options,
}

impl Task {
    async fn run(mut self, mut queue: mpsc::Receiver<Input>, shutdown: Shutdown) {
        let mut space_checks = tokio::time::interval(self.options.space_check_interval);
        space_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut timer = std::pin::pin!(tokio::time::sleep_until(self.began));
        loop {
            let wake_at = self.node.wake_at().map(|at| self.began + at);
            if let Some(at) = wake_at.filter(|at| *at != timer.deadline()) {
                timer.as_mut().reset(at);
            }
            tokio::select! {
                biased;
                () = shutdown.triggered() => break,
                Some((ticket, written)) = self.writing.next(), if !self.writing.is_empty() => {
                    self.written(ticket, written);
                }
                _ = space_checks.tick() => self.check_space(),
                Some(read) = self.reading.join_next(), if !self.reading.is_empty() => match read {
                    Ok(done) => self.answer(done.caller, answer_of(done)),
                    // The peer will resend its request.
                    Err(error) => tracing::error!(%error, "a task that read the disk has panicked"),
                },
                Some(Ok(again)) = self.comparing.join_next(), if !self.comparing.is_empty() => {
                    self.compared(again);
                }
                input = queue.recv() => match input {
                    Some(input) => self.handle(input),
                    None => break,
                },
                // The timer is polled after the queue, which may hold the heartbeats that seem to
                // be missing.
                () = &mut timer, if wake_at.is_some() => self.step(NodeEvent::Tick),
            }
        }
        // Writes that no peer was told about must be decided as well.
        while self.writing.next().await.is_some() {}
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Joined(peer) => {
                self.callers.insert(peer.caller, peer);
            }
            Input::Left(caller) => {
                self.callers.remove(&caller);
                self.step(NodeEvent::Disconnected { caller });
            }
            Input::Request(caller, request) => {
                metrics::counter!("holdfast_log_node_requests_total").increment(1);
                if self.reopen_with.is_some() || !self.callers.contains_key(&caller) {
                    // Either the peer sends its request again, or its session has ended: requests
                    // that follow a refused hello are ignored.
                    return;
                }
                self.step(NodeEvent::Request { caller, request });
            }
            Input::Status(answer) => {
                let status = NodeStatus {
                    options: self.node.options().clone(),
                    image: self.node.durable().clone(),
                    free_space: self.free_space,
                    read_only: self.node.is_read_only(),
                };
                drop(answer.send(status));
            }
        }
    }

    fn step(&mut self, event: NodeEvent) {
        for action in self.node.step(event, self.began.elapsed()) {
            match action {
                NodeAction::Persist { ticket, records } => {
                    let durable = self.device.submit(records);
                    self.writing
                        .push_back(Box::pin(async move { (ticket, durable.await) }));
                }
                NodeAction::Reply { to, reply } => self.reply(to, reply),
                NodeAction::Read { to, read, .. } if self.reading.len() >= READS_MAX => {
                    self.answer(to, refusal(read.log, read.segment, Reject::Busy));
                }
                NodeAction::Read {
                    to,
                    read,
                    through,
                    committed,
                    end,
                } => {
                    let reading = self.device.read(read);
                    self.reading.spawn(async move {
                        ReadDone {
                            caller: to,
                            read,
                            through,
                            committed,
                            end,
                            result: reading.await,
                        }
                    });
                }
                // Drop the request. The peer will resend it.
                NodeAction::Compare { .. } if self.comparing.len() >= READS_MAX => {}
                NodeAction::Compare {
                    caller,
                    request,
                    read,
                } => {
                    let reading = self.device.read(read);
                    self.comparing.spawn(async move {
                        ComparisonDone {
                            caller,
                            request,
                            here: reading.await,
                        }
                    });
                }
                NodeAction::ConflictingEntry { log, segment, lsn } => tracing::error!(
                    %log, %segment, %lsn,
                    "refused a writer that sent a different entry than the stored one: was etcd \
                     restored from an old snapshot?"
                ),
                // The journal drops trimmed segments automatically.
                NodeAction::DropSegments { .. } => {}
            }
        }
    }

    fn compared(&mut self, again: ComparisonDone) {
        let ComparisonDone {
            caller,
            request,
            here,
        } = again;
        if self.reopen_with.is_some() || !self.callers.contains_key(&caller) {
            return;
        }
        let here = here.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read a stored entry to compare it with a repeated one");
            Vec::new()
        });
        self.step(NodeEvent::Compared {
            caller,
            request,
            here,
        });
    }

    fn written(&mut self, ticket: Ticket, written: Result<(), AppendError>) {
        match written {
            Ok(()) if self.reopen_with.is_none() => {
                self.step(NodeEvent::Persisted { through: ticket });
            }
            Ok(()) => {}
            Err(AppendError::Full(error)) => {
                tracing::warn!(
                    %error,
                    "the disk is full: entries are refused until it has free space"
                );
                // Writers get this answer until the next check, whatever the disk reports as free.
                self.reopen_with = Some(FreeSpace::Full);
            }
            // Follows from an earlier refusal.
            Err(AppendError::OutOfOrder(_)) if self.reopen_with.is_some() => {}
            Err(
                error @ (AppendError::OutOfOrder(_)
                | AppendError::NotIntact { .. }
                | AppendError::TooLarge(_)),
            ) => {
                // The state machine checks the same conditions before it relies on a request, so
                // this should not happen. It is no reason to abandon the disk with all its logs.
                tracing::error!(%error, "the journal refused the records of a request");
                self.step(NodeEvent::PersistRefused { ticket });
                self.reopen_with.get_or_insert(self.free_space);
            }
            Err(
                error @ (AppendError::ReadOnly | AppendError::Closed | AppendError::Unknown(_)),
            ) => {
                tracing::error!(
                    %error,
                    "the journal failed: this log-node only answers reads until it is restarted"
                );
                self.fails.send_replace(true);
                self.step(NodeEvent::PersistFailed);
                // The disk cannot be written any more, so there is nothing to start again for.
                self.reopen_with = None;
            }
        }
        if let Some(free_space) = self.reopen_with.filter(|_| self.writing.is_empty()) {
            let options = self.node.options().clone();
            self.node = Node::open(options, self.device.image());
            self.reopen_with = None;
            self.free_space = free_space;
            self.step(NodeEvent::FreeSpace(free_space));
        }
    }

    /// Checks how much of the disk is free.
    fn check_space(&mut self) {
        let space = match self.device.space() {
            Ok(space) => space,
            Err(error) => {
                tracing::warn!(%error, "cannot measure the free space on the disk");
                return;
            }
        };
        metrics::gauge!("holdfast_log_node_disk_free_bytes").set(space.free as f64);
        let unusable = self.node.is_read_only() || self.node.options().data_loss;
        metrics::gauge!("holdfast_log_node_disk_unusable").set(f64::from(u8::from(unusable)));
        metrics::gauge!("holdfast_log_node_pending_bytes").set(self.node.pending_bytes() as f64);
        let below = |percent: u8| space.free < space.total / 100 * u64::from(percent);
        // Writers return as soon as there is space. The margin keeps them from flapping when the
        // disk is at the limit.
        let margin = u8::from(self.free_space == FreeSpace::Full);
        let free_space = if below(self.options.free_percent_min + margin) {
            FreeSpace::Full
        } else if below(self.options.free_percent_low) {
            FreeSpace::Low
        } else {
            FreeSpace::Enough
        };
        let is_full = free_space == FreeSpace::Full;
        metrics::gauge!("holdfast_log_node_disk_full").set(f64::from(u8::from(is_full)));
        if free_space != self.free_space {
            let free = space.free;
            let total = space.total;
            if is_full {
                tracing::warn!(
                    free,
                    total,
                    "the disk is full: this log-node takes no entries until there is free space"
                );
            } else {
                tracing::info!(
                    ?free_space,
                    free,
                    total,
                    "the free space on the disk has changed"
                );
            }
            self.free_space = free_space;
        }
        self.step(NodeEvent::FreeSpace(free_space));
    }

    fn answer(&mut self, to: Caller, answer: Answer) {
        let reply = Reply {
            storage: self.node.options().storage,
            credits: self
                .options
                .pending_bytes_max
                .saturating_sub(self.node.pending_bytes()),
            answer,
        };
        self.reply(to, reply);
    }

    fn reply(&mut self, to: Caller, reply: Reply) {
        let Some(peer) = self.callers.get(&to) else {
            self.device.answered(&reply);
            return;
        };
        let reply = peer.or_busy(reply);
        self.device.answered(&reply);
        let last = matches!(&reply.answer, Answer::Rejected { why, .. } if why.ends_session());
        if !peer.send(reply) || last {
            // The peer has disconnected or reads too slowly. Its session ends, and it will ask
            // again for what it missed.
            self.callers.remove(&to);
        }
    }
}

fn answer_of(done: ReadDone) -> Answer {
    let ReadDone {
        caller: _,
        read,
        through,
        committed,
        end,
        result,
    } = done;
    let rejected = |why| refusal(read.log, read.segment, why);
    match result {
        Ok(mut entries) => {
            entries.retain(|entry| entry.lsn <= through);
            Answer::Entries(Entries {
                log: read.log,
                segment: read.segment,
                entries,
                committed,
                end,
            })
        }
        Err(ReadError::UnknownSegment { .. } | ReadError::BeforeFirst { .. }) => {
            rejected(Reject::Unknown)
        }
        Err(error @ ReadError::Damaged { lsn, .. }) => {
            tracing::error!(%error, "an entry is damaged on this disk");
            rejected(Reject::CorruptEntry { lsn })
        }
        Err(error @ ReadError::Io { .. }) => {
            tracing::error!(%error, "the disk cannot be read");
            rejected(Reject::CorruptEntry { lsn: read.from })
        }
    }
}

#[cfg(test)]
mod tests;
