//! The owner of a channel puts every record into the [archive](holdfast_storage::archive), shortly
//! after it was acknowledged. The log is trimmed only as far as it is archived.
//!
//! Records come from memory while the archiver keeps up, and otherwise from the log. So an object
//! store that is down costs the log's disk, and no more memory than a few files.
//!
//! | module    | what it knows                                                        |
//! |-----------|----------------------------------------------------------------------|
//! | `backlog` | the records that are not archived yet, and for how long              |
//! | `cleanup` | flush marks, and which part of the archive is still needed           |
//! | `restore` | archived records back into a log that lacks them                     |

mod backlog;
mod cleanup;
mod restore;

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_runtime::{Backoff, MemoryKind, Shutdown};
use holdfast_storage::{
    archive::{Archive, ArchivedRecord},
    timeline::Timeline,
};
use holdfast_types::{Code, Failure, Lsn};
use holdfast_wal::{WalEntry, WalError};
use tokio::sync::{Mutex, OnceCell};

use self::restore::differ_at;
use crate::{channel::Channel, metrics};

pub(crate) use backlog::Backlog;
pub use restore::append_records;
pub(crate) use restore::restore_log;

/// Pause after the first failure; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// After this time, a put is abandoned if the store is found to be down.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a shutdown waits for the last records to be archived.
const FINISH_MAX: Duration = Duration::from_secs(2);

/// Archives the records of a channel that this node owns.
pub(crate) struct Archiver {
    channel: Arc<Channel>,
    backlog: Arc<Backlog>,
    /// Set once it is known where the archive ends.
    archive: OnceCell<Archive>,
    /// Held while records are put.
    putting: Mutex<()>,
    /// The position of the newest flush mark.
    marked: Mutex<Lsn>,
}

impl Archiver {
    /// Creates a channel's archiver. `None` if the archive is turned off.
    pub(crate) fn new(channel: &Arc<Channel>) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            backlog: channel.backlog.clone()?,
            channel: Arc::clone(channel),
            archive: OnceCell::new(),
            putting: Mutex::default(),
            marked: Mutex::default(),
        }))
    }

    /// Archives new records and cleans up, until shutdown.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        tokio::select! {
            () = shutdown.triggered() => {}
            () = self.keep_up() => {}
            () = self.run_cleanup() => {}
            () = self.report_lag() => {}
        }
        metrics::archive_lag(self.channel.id.0, Duration::ZERO);
    }

    /// Keeps the lag metric up to date. Never returns.
    async fn report_lag(&self) {
        loop {
            metrics::archive_lag(self.channel.id.0, self.backlog.lag());
            tokio::time::sleep(self.channel.node.options.maintenance_interval).await;
        }
    }

    /// Archives the last records of a channel that was closed, unless the store is slow. Its next owner
    /// archives what is left.
    pub(crate) async fn finish(&self) {
        let finished = tokio::time::timeout(FINISH_MAX, self.catch_up()).await;
        if !matches!(finished, Ok(Ok(()))) {
            tracing::info!(
                channel = %self.channel.id,
                "the last records are not archived; the next owner of the channel does that"
            );
        }
    }

    /// Puts at most one file per interval, unless more records arrive than fit into it. Never
    /// returns.
    async fn keep_up(&self) {
        let channel = &self.channel;
        let mut failing = None;
        loop {
            let interval = tokio::time::sleep(channel.node.options.archive_interval);
            if let Err(failure) = self.catch_up().await {
                metrics::archive_failed();
                // After `NotOwner`, the next owner archives the rest.
                if failing.is_none() && failure.code != Code::NotOwner {
                    tracing::warn!(
                        channel = %channel.id, error = %failure,
                        "records can't be archived; they stay in the log, which is not trimmed"
                    );
                }
                self.backlog.release();
                let backoff = failing.get_or_insert(Backoff::new(PAUSE_MIN, PAUSE_MAX));
                backoff.wait().await;
                continue;
            }
            if failing.take().is_some() {
                tracing::info!(channel = %channel.id, "records are archived again");
            }
            tokio::select! {
                () = interval => self.backlog.has_any().await,
                () = self.backlog.fills_a_file() => {}
            }
        }
    }

    /// Archives all records that were acknowledged before the call.
    ///
    /// # Errors
    /// The object store, the log or the metadata store fails, or the archive has a different
    /// history.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call puts the records again.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        let _one_at_a_time = self.putting.lock().await;
        let archive = self.archive.get_or_try_init(|| self.open()).await?;
        let components = &self.channel.node.components;
        let target = self.backlog.last();
        while self.backlog.archived() < target {
            let mut records = self.backlog.next_file();
            let is_in_memory = !records.is_empty();
            if !is_in_memory {
                records = self.read_log().await?;
            }
            let Some(last) = records.last().map(|record| record.lsn) else {
                continue;
            };
            let bytes: usize = records.iter().map(|record| record.payload.len()).sum();
            let copies = if is_in_memory { 1 } else { 2 };
            let _memory = components
                .budget
                .charge(MemoryKind::Wal, copies * bytes as u64);
            let putting = archive.put(records);
            components.store.unless_down(PATIENCE, putting).await?;
            metrics::archived(bytes as u64);
            self.backlog.advance(last);
        }
        Ok(())
    }

    /// Finds out where the archive ends.
    async fn open(&self) -> Result<Archive, Failure> {
        let channel = &self.channel;
        let components = &channel.node.components;
        let timeline = Timeline::of(&*components.meta).await?;
        let archive = Archive::new(Arc::clone(&components.store), timeline, channel.id);
        let listing = components.store.unless_down(PATIENCE, archive.resume());
        let listing = listing.await?;
        // Otherwise the timeline may be that of other metadata, or the end that of a later owner.
        self.check_is_owner().await?;
        let last = listing.last();
        if last > self.backlog.last()
            || differ_at(&channel.node, channel.id, &archive, last).await?
        {
            return Err(Failure::new(
                Code::Corrupt,
                format!(
                    "the log of channel {0} does not have record {last} of its archive: it is an older copy, or \
                     that of another server. To go on with this log, move archive/{0}/ out of the object store",
                    channel.id
                ),
            ));
        }
        *self.marked.lock().await = listing.marked();
        self.backlog.advance(last);
        if listing.last_missing() > listing.marked() {
            self.backlog.note_gap(listing.last_missing());
        }
        Ok(archive)
    }

    /// Fails with `NotOwner` if another node has claimed the channel.
    async fn check_is_owner(&self) -> Result<(), Failure> {
        if self.channel.claim.is_current().await? {
            return Ok(());
        }
        let problem = format!("channel {} was taken over by another node", self.channel.id);
        Err(Failure::new(Code::NotOwner, problem))
    }

    /// Reads the next archive file's records from the log. Trimmed records are skipped, so the
    /// result may be empty.
    async fn read_log(&self) -> Result<Vec<ArchivedRecord>, Failure> {
        let from = self.backlog.archived().next();
        let upto = self.backlog.last();
        let mut records = Vec::new();
        let mut bytes = 0;
        let reading = async {
            let wal = &self.channel.node.components.wal;
            // This reader is closed before the upload, because an open reader reads ahead.
            let mut entries = wal.tail(self.channel.id, from).await?;
            loop {
                let entry = entries.next().await.ok_or(WalError::Closed)??;
                if entry.is_lost() {
                    return Ok::<_, WalError>(Some(entry.lsn));
                }
                let WalEntry {
                    lsn,
                    epoch,
                    payload,
                } = entry;
                bytes += payload.len() as u64;
                records.push(ArchivedRecord {
                    lsn,
                    epoch,
                    payload,
                });
                if lsn >= upto || bytes >= self.backlog.file_bytes {
                    return Ok(None);
                }
            }
        };
        let missing = match reading.await {
            Err(WalError::Trimmed { first }) if first > from => Some(Lsn(first.0 - 1)),
            read => read?,
        };
        if let Some(last) = missing.filter(|_| records.is_empty()) {
            tracing::info!(
                channel = %self.channel.id, first = %from, %last,
                "the log no longer has records that the archive lacks; the archive goes on after them"
            );
            self.backlog.advance(last);
            self.backlog.note_gap(last);
        }
        Ok(records)
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

#[cfg(test)]
mod replay_tests;
