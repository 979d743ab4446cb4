//! Reads the records of a channel from the log, or from the archive where the log lacks them.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared},
    stream::{self, BoxStream},
};
use holdfast_storage::{
    Store,
    archive::{Archive, ArchiveError, ArchivedRecord},
    parked::{self, ParkedEntry},
};
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};
use holdfast_wal::{TailStream, Wal, WalEntry, WalError};

/// A batch ends with the record that reaches this size.
const BATCH_BYTES: usize = 16 << 20;
/// How long the log may take for a record that is known to exist.
const LOG_WAIT_MAX: Duration = Duration::from_secs(20);

enum Source {
    Log(TailStream),
    Archive(BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>>),
}

/// The records of a channel: in order, each once, none left out.
pub struct Reader {
    wal: Arc<dyn Wal>,
    channel: ChannelId,
    archive: Shared<BoxFuture<'static, Result<Archive, Failure>>>,
    next: Lsn,
    last: Option<Lsn>,
    /// Where records are currently read from. `None` before the first read and after an error.
    source: Option<Source>,
    /// Archived records from `next` on.
    ready: VecDeque<ArchivedRecord>,
}

impl Reader {
    /// A reader from `from` on (0 means 1), which waits for new records at the end of the log.
    /// `archive` is awaited only if the log lacks a record.
    pub fn new(
        wal: &Arc<dyn Wal>,
        channel: ChannelId,
        from: Lsn,
        archive: impl Future<Output = Result<Archive, Failure>> + Send + 'static,
    ) -> Self {
        Self {
            wal: Arc::clone(wal),
            channel,
            archive: archive.boxed().shared(),
            next: from.max(Lsn(1)),
            last: None,
            source: None,
            ready: VecDeque::new(),
        }
    }

    /// Makes the reader stop after `last`, which must be committed. It then also falls back to the
    /// archive if the log is unreachable.
    #[must_use]
    pub fn until(mut self, last: Lsn) -> Self {
        self.last = Some(last);
        self
    }

    /// The records as a stream, which ends after an error.
    ///
    /// # Errors
    /// Here or from the stream: `SnapshotTooOld` if neither the log nor the archive has the next
    /// record; `Corrupt` if its only copy is damaged, or the log ends before it; or a store is
    /// unreachable.
    pub async fn into_stream(
        mut self,
    ) -> Result<BoxStream<'static, Result<WalEntry, Failure>>, Failure> {
        self.source = Some(self.open().await?);
        let records = stream::try_unfold(self, |mut reader| async move {
            Ok(reader.read().await?.map(|entry| (entry, reader)))
        });
        Ok(records.boxed())
    }

    /// The next records of a reader with an [end](Self::until); `None` after the last.
    ///
    /// # Errors
    /// As [`Self::into_stream`]. All records before the one that fails come first.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<WalEntry>>, Failure> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let entry = match self.read().boxed().await {
                Ok(Some(entry)) => entry,
                Err(failure) if batch.is_empty() => return Err(failure),
                // The next call meets the failure again, if the caller needs that record.
                Ok(None) | Err(_) => break,
            };
            bytes += entry.payload.len();
            batch.push(entry);
            if self.ready.is_empty() && matches!(self.source, Some(Source::Archive(_))) {
                break;
            }
        }
        Ok((!batch.is_empty()).then_some(batch))
    }

    async fn read(&mut self) -> Result<Option<WalEntry>, Failure> {
        if self.last.is_some_and(|last| self.next > last) {
            return Ok(None);
        }
        let entry = loop {
            if let Some(record) = self.ready.pop_front() {
                break as_logged(record);
            }
            self.source = Some(match self.source.take() {
                None => self.open().await?,
                Some(Source::Log(mut entries)) => {
                    let reading = entries.next().map(|it| it.unwrap_or(Err(WalError::Closed)));
                    match within_limit(self.last, reading).await {
                        Ok(entry) if entry.is_lost() => {
                            let first = entry.lsn.next();
                            self.open_archive(WalError::Trimmed { first }).await?
                        }
                        Ok(entry) => {
                            self.source = Some(Source::Log(entries));
                            break entry;
                        }
                        Err(error) => self.open_archive(error).await?,
                    }
                }
                Some(Source::Archive(mut batches)) => match batches.next().await {
                    Some(Ok(batch)) => {
                        self.ready = batch.into();
                        Source::Archive(batches)
                    }
                    // The log may have what the archive lacks.
                    None | Some(Err(_)) => self.open().await?,
                },
            });
        };
        self.next = entry.lsn.next();
        Ok(Some(entry))
    }

    async fn open(&mut self) -> Result<Source, Failure> {
        match within_limit(self.last, self.wal.tail(self.channel, self.next)).await {
            Ok(entries) => Ok(Source::Log(entries)),
            Err(error) => self.open_archive(error).await,
        }
    }

    /// Continues in the archive after the log has failed with `error`.
    async fn open_archive(&mut self, error: WalError) -> Result<Source, Failure> {
        let is_outage = error.code() == Code::Unavailable;
        if matches!(error, WalError::BeyondEnd { .. }) || (is_outage && self.last.is_none()) {
            return Err(error.into());
        }
        let channel = self.channel;
        let first = self.next;
        let mut batches = self.archive.clone().await?.read(first);
        match (batches.next().await, error) {
            (Some(Ok(batch)), _) => {
                self.ready = batch.into();
                Ok(Source::Archive(batches))
            }
            (Some(Err(ArchiveError::Storage(error))), WalError::Trimmed { .. }) => {
                Err(error.into())
            }
            (Some(Err(removed @ ArchiveError::Removed(_))), _) => Err(removed.to_failure()),
            (_, WalError::Trimmed { .. }) => Err(Failure::new(
                Code::SnapshotTooOld,
                format!(
                    "the archive of channel {channel} has a gap at record {first}, which the log does not have any more"
                ),
            )),
            (_, error) => Err(error.into()),
        }
    }
}

/// Records that a manifest has [parked](holdfast_storage::parked).
///
/// # Errors
/// `Corrupt`, or the store is unreachable.
pub async fn parked_records(store: &Store, entry: &ParkedEntry) -> Result<Vec<WalEntry>, Failure> {
    let records = Box::pin(parked::read(store, entry)).await?;
    Ok(records.into_iter().map(as_logged).collect())
}

fn as_logged(record: ArchivedRecord) -> WalEntry {
    WalEntry {
        lsn: record.lsn,
        epoch: record.epoch,
        payload: record.payload,
    }
}

/// Awaits a read of the log. The wait has a timeout only if the reader has a `last` record.
async fn within_limit<T>(
    last: Option<Lsn>,
    reading: impl Future<Output = Result<T, WalError>>,
) -> Result<T, WalError> {
    if last.is_none() {
        return reading.await;
    }
    let read = tokio::time::timeout(LOG_WAIT_MAX, reading).await;
    read.unwrap_or_else(|_| {
        let problem = format!("the log has not answered a read within {LOG_WAIT_MAX:?}");
        Err(WalError::Unavailable { problem })
    })
}
