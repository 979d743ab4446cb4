//! Follows a log: runs the reader's state machine behind a stream.

use std::{collections::BTreeSet, time::Duration};

use futures::{FutureExt, future::BoxFuture, stream};
use holdfast_log_store::{LogStore, LogStoreError, StoredSegment};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal::{TailStream, WalEntry, WalError};
use holdfast_wal_protocol::{
    Entry, StorageId,
    messages::{ClusterId, ProcessId},
    meta::{LogView, ManifestRef, SegmentDescriptor},
    reader::{Reader, ReaderAction, ReaderEvent, ReaderOptions},
    segment_list::SegmentList,
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use crate::{
    options::Options,
    registry::{Nodes, Registry, RegistryError},
    sessions::{Network, SessionEvent, Sessions},
};

/// Entries that are read ahead of the caller.
const AHEAD: usize = 256;
/// Capacity of the queue of answers.
const QUEUE: usize = 64;
/// Maximum time for which a log-node may delay its answer at the end of a log. Then another one is
/// asked, as the first one may be cut off from the writer.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A reader waits this many times as long for a lost copy as a recovery does.
const UNREAD_FACTOR: u32 = 10;
/// Approximate maximum size of one answer, in bytes.
const ANSWER_BYTES: usize = 1 << 20;

/// What a reader needs.
pub(crate) struct Tail {
    pub(crate) log: ChannelId,
    pub(crate) from: Lsn,
    /// The metadata to begin with, if the store does not answer.
    pub(crate) known: Option<LogView>,
    pub(crate) cluster: ClusterId,
    pub(crate) owner: ProcessId,
    pub(crate) options: Options,
    pub(crate) registry: Registry,
    pub(crate) network: Network,
    pub(crate) objects: Option<LogStore>,
    pub(crate) began: Instant,
    /// The last committed entry of a writer in this process. It wakes a reader that waits at the
    /// end.
    pub(crate) committed: Option<watch::Receiver<Lsn>>,
}

/// The entries of a log, starting at `from`.
pub(crate) fn follow(tail: Tail) -> TailStream {
    let (out, entries) = mpsc::channel(AHEAD);
    let task = tokio::spawn(run(tail, out));
    let guard = Abort(task.abort_handle());
    Box::pin(stream::unfold(
        (entries, guard),
        |(mut entries, guard)| async move {
            let next = entries.recv().await?;
            Some((next, (entries, guard)))
        },
    ))
}

struct Abort(tokio::task::AbortHandle);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn run(tail: Tail, out: mpsc::Sender<Result<WalEntry, WalError>>) {
    if let Err(error) = deliver(tail, &out).await {
        drop(out.send(Err(error)).await);
    }
}

/// Runs until the caller drops the stream.
async fn deliver(
    mut tail: Tail,
    out: &mpsc::Sender<Result<WalEntry, WalError>>,
) -> Result<(), WalError> {
    let (events, mut incoming) = mpsc::channel(QUEUE);
    let mut sessions = Sessions::new(tail.network.clone(), events);
    let mut reader = Reader::new(
        ReaderOptions {
            cluster: tail.cluster,
            log: tail.log,
            owner: tail.owner.clone(),
            zone: None,
            bytes_max: ANSWER_BYTES,
            resend_after: tail.options.resend_after,
            wait_max: WAIT_MAX,
            poll_interval: tail.options.poll_interval,
            unread_max: tail.options.replace_after * UNREAD_FACTOR,
        },
        tail.from,
    );
    let mut stored = None;
    let mut failed_at = None;
    // Runs in parallel with everything else: if the store does not answer, the last known metadata
    // is enough to continue.
    let mut view_read: Option<ViewRead> = None;
    let mut is_store_silent = false;
    let mut nodes = tail.network.nodes.clone();
    let disks = given_up(&nodes.borrow_and_update());
    // This event never leads to an action.
    let _nothing = reader.step(ReaderEvent::GivenUpDisks(disks), tail.began.elapsed());
    let mut event = tail
        .known
        .take()
        .map_or(ReaderEvent::Tick, ReaderEvent::View);
    loop {
        let mut next = None;
        for action in reader.step(event, tail.began.elapsed()) {
            match action {
                ReaderAction::Send { to, request } => sessions.send(&to, request),
                ReaderAction::ReadView => {
                    view_read.get_or_insert_with(|| tail.read_view());
                }
                ReaderAction::ReadStored {
                    manifest,
                    from,
                    through,
                } => {
                    let read = tail.stored(&mut stored, &manifest, from, through);
                    let read = read.await.map(ReaderEvent::Stored);
                    next = tail.read_or_refresh(read, &mut failed_at, from).await?;
                }
                ReaderAction::ReadList(manifest) => {
                    let read = tail.list(&manifest).await;
                    let read = read.map(|list| ReaderEvent::Listed(manifest, list));
                    let from = reader.next();
                    next = tail.read_or_refresh(read, &mut failed_at, from).await?;
                }
                ReaderAction::Deliver {
                    descriptor,
                    entries,
                    ..
                } => {
                    for entry in entries {
                        let entry = WalEntry {
                            lsn: entry.lsn,
                            epoch: descriptor.epoch,
                            payload: entry.payload,
                        };
                        if out.send(Ok(entry)).await.is_err() {
                            return Ok(());
                        }
                    }
                }
                ReaderAction::Lost { through, epoch } => {
                    tracing::error!(
                        log = %tail.log, %through,
                        "records of a log were lost with disks that were given up; continuing \
                        after them"
                    );
                    if out.send(Ok(WalEntry::lost(through, epoch))).await.is_err() {
                        return Ok(());
                    }
                }
                ReaderAction::Unreadable {
                    segment,
                    descriptor,
                } => {
                    metrics::counter!("holdfast_quorum_wal_stalled_reads_total").increment(1);
                    let log = tail.log;
                    let next = reader.next();
                    return Err(unreadable(log, next, segment, &descriptor));
                }
                ReaderAction::Trimmed { first } => return Err(WalError::Trimmed { first }),
            }
        }
        event = match next {
            Some(view) => view,
            None => {
                let wait = reader.wake_at().saturating_sub(tail.began.elapsed());
                tokio::select! {
                    biased;
                    arrived = incoming.recv() => match arrived {
                        Some(SessionEvent::Reply { from, reply }) => {
                            ReaderEvent::Reply { from, reply }
                        }
                        Some(SessionEvent::Broken { node }) => ReaderEvent::Disconnected { node },
                        None => ReaderEvent::Tick,
                    },
                    () = out.closed() => return Ok(()),
                    view = finished_view_read(&mut view_read) => match view {
                        Ok(view) => {
                            is_store_silent = false;
                            ReaderEvent::View(view)
                        }
                        Err(RegistryError::Store(error)) => {
                            if !is_store_silent {
                                tracing::warn!(
                                    log = %tail.log, %error,
                                    "cannot read the metadata of a log; continuing with its last \
                                    known state"
                                );
                            }
                            is_store_silent = true;
                            ReaderEvent::Tick
                        }
                        Err(RegistryError::Bad(bad)) => {
                            return Err(WalError::Broken { problem: bad.to_string() });
                        }
                    },
                    () = tail.more_committed() => ReaderEvent::MoreCommitted,
                    Ok(()) = nodes.changed() => {
                        ReaderEvent::GivenUpDisks(given_up(&nodes.borrow_and_update()))
                    }
                    () = tokio::time::sleep(wait.max(Duration::from_millis(1))) => {
                        ReaderEvent::Tick
                    }
                }
            }
        };
    }
}

/// The disks that operators have given up, so that nothing waits for them.
fn given_up(nodes: &Nodes) -> BTreeSet<StorageId> {
    let given_up = nodes.lost_disks.iter().filter(|disk| disk.forfeit);
    given_up.map(|disk| disk.storage).collect()
}

fn unreadable(
    log: ChannelId,
    next: Lsn,
    segment: LogSegment,
    descriptor: &SegmentDescriptor,
) -> WalError {
    let holders = descriptor.copies.holders.iter();
    let holders: Vec<&str> = holders.map(|holder| &*holder.node).collect();
    WalError::Unavailable {
        problem: format!(
            "no log-node that answers has record {next} of log {log}, in segment {segment}: \
             bring back {} with its disk, or give up disks that are lost for good \
             (holdfast ctl wal give-up)",
            holders.join(" or ")
        ),
    }
}

/// A read of the metadata in progress.
type ViewRead = BoxFuture<'static, Result<LogView, RegistryError>>;

/// The result of the read in progress. Never resolves if there is none.
async fn finished_view_read(view_read: &mut Option<ViewRead>) -> Result<LogView, RegistryError> {
    let Some(view) = view_read else {
        return std::future::pending().await;
    };
    let found = view.await;
    *view_read = None;
    found
}

impl Tail {
    fn read_view(&self) -> ViewRead {
        let registry = self.registry.clone();
        let log = self.log;
        async move { registry.view(log).await }.boxed()
    }

    /// Resolves when the writer in this process has committed more entries. Never resolves if there
    /// is no such writer.
    async fn more_committed(&mut self) {
        if let Some(committed) = &mut self.committed {
            if committed.changed().await.is_ok() {
                return;
            }
            // The writer has ended, and the reader continues without it.
            self.committed = None;
        }
        std::future::pending::<()>().await;
    }

    /// Entries from object storage. Reuses the segment that was read last, if it is the same one.
    async fn stored(
        &self,
        open: &mut Option<StoredSegment>,
        manifest: &ManifestRef,
        from: Lsn,
        through: Lsn,
    ) -> Result<Vec<Entry>, LogStoreError> {
        let objects = self.objects(manifest)?;
        let segment = match open.take().filter(|segment| segment.is_named_by(manifest)) {
            Some(segment) => open.insert(segment),
            None => open.insert(objects.open_segment(self.log, manifest).await?),
        };
        let entries = segment.read(from).await?;
        if segment.last() != through || entries.is_empty() {
            return Err(LogStoreError::Damaged {
                key: manifest.key.to_string(),
                problem: "its entries do not match the metadata".to_owned(),
            });
        }
        Ok(entries)
    }

    /// The list of old segments.
    async fn list(&self, manifest: &ManifestRef) -> Result<SegmentList, LogStoreError> {
        self.objects(manifest)?.read_list(self.log, manifest).await
    }

    fn objects(&self, manifest: &ManifestRef) -> Result<&LogStore, LogStoreError> {
        self.objects.as_ref().ok_or_else(|| LogStoreError::Damaged {
            key: manifest.key.to_string(),
            problem: "this process has no object storage to read it from".to_owned(),
        })
    }

    /// Returns what was read. If the objects are missing or damaged, reads the metadata again
    /// instead, because they may have been trimmed. If this happens again at the same entry, it is
    /// an error.
    async fn read_or_refresh(
        &mut self,
        read: Result<ReaderEvent, LogStoreError>,
        failed_at: &mut Option<Lsn>,
        from: Lsn,
    ) -> Result<Option<ReaderEvent>, WalError> {
        match read {
            Ok(event) => Ok(Some(event)),
            // The object storage may be available again when the reader repeats the request.
            Err(error @ LogStoreError::Unavailable { .. }) => {
                tracing::warn!(
                    log = %self.log, %error,
                    "cannot read entries of a log from object storage; retrying"
                );
                Ok(None)
            }
            Err(error) if failed_at.replace(from) == Some(from) => Err(WalError::Broken {
                problem: format!("log {}, entry {from}: {error}", self.log),
            }),
            Err(_) => self.view().await,
        }
    }

    /// The log's metadata, or `None` if the store does not answer. The reader then asks again.
    async fn view(&mut self) -> Result<Option<ReaderEvent>, WalError> {
        match self.registry.view(self.log).await {
            Ok(view) => Ok(Some(ReaderEvent::View(view))),
            Err(RegistryError::Bad(bad)) => Err(WalError::Broken {
                problem: bad.to_string(),
            }),
            Err(RegistryError::Store(error)) => {
                tracing::warn!(
                    log = %self.log, %error,
                    "cannot read the metadata of a log; retrying"
                );
                Ok(None)
            }
        }
    }
}
