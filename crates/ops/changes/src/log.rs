//! The records of one channel after a reader's position.

use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use holdfast_history::Decoder;
use holdfast_node_api::stream_node::PositionsRequest;
use holdfast_region::Region;
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn};
use holdfast_wal::{WalEntry, record::Record};

use crate::cursor::{Cursor, Position, in_lost_tail};

type Entries = BoxStream<'static, Result<WalEntry, Failure>>;

/// A record that is not delivered yet, or only in part.
pub(crate) struct Next {
    pub(crate) lsn: Lsn,
    pub(crate) record: Record,
    /// The record's size in the log.
    pub(crate) bytes: usize,
    /// Number of the record's changes that were already delivered.
    pub(crate) delivered: u64,
}

/// A channel that is being read.
pub(crate) struct Log {
    collection: CollectionId,
    pub(crate) position: Position,
    /// The next record to deliver, or `None` at the end.
    pub(crate) next: Option<Next>,
    /// The stream of log entries, or `None` if there was nothing to read.
    entries: Option<Entries>,
    /// The position of the last record to read.
    end: Lsn,
}

impl Log {
    /// Opens a channel for reading from after `position` up to `end`. If a failover lost records
    /// before the position, and none of them changed the collection, reading continues where the
    /// new term began.
    pub(crate) async fn open(
        region: &Region,
        cursor: &Cursor,
        mut position: Position,
        end: Lsn,
    ) -> Result<Self, Failure> {
        let channel = ChannelId(position.channel);
        let snapshot = region.catalog.snapshot();
        let forks = (snapshot.topology()).map_or(&[][..], |it| &it.group_of(channel).forks);
        let mut is_suspect = false;
        match position.lost_after(forks) {
            // Not for a cursor that still skips records by timestamp: it would skip those of the
            // new term too.
            Some(shared) if position.changed <= shared && cursor.since == 0 => {
                position.lsn = shared;
                position.ts = 0;
            }
            lost => is_suspect = lost.is_some(),
        }
        if position.term == 0 {
            // The reader begins with a copy of the rows, which has the changes before the position.
            let request = PositionsRequest {
                channel: channel.0,
                collection: cursor.collection,
            };
            position.changed = match region.streams.channel_positions(&request).await {
                Err(failure) if failure.code == Code::Unsupported => position.lsn,
                found => found?.changed.min(position.lsn),
            };
        }
        let term = forks.last().map_or((1, 0), |it| (it.term, it.primary.0));
        let is_new = (position.term, position.primary) != term;
        (position.term, position.primary) = term;
        let collection = CollectionId(cursor.collection);
        Self::open_at(region, collection, position, end, is_new, is_suspect).await
    }

    /// Opens a channel at `position`, and verifies that the record there is the one that the reader
    /// saw. After a failover or a recovery, new records reuse the positions of lost ones.
    ///
    /// At the end of the log, the check is deferred until another record arrives, unless `is_new`
    /// says that the position is from another term. With `is_suspect`, the position is refused if
    /// the check is impossible.
    async fn open_at(
        region: &Region,
        collection: CollectionId,
        position: Position,
        end: Lsn,
        is_new: bool,
        is_suspect: bool,
    ) -> Result<Self, Failure> {
        let channel = ChannelId(position.channel);
        let last = Lsn(position.lsn);
        if last > end {
            let what = format!("channel {channel} ends before record {last}");
            return Err(in_lost_tail(&what));
        }
        let mut log = Self {
            collection,
            position,
            next: None,
            entries: None,
            end,
        };
        if last == end && position.delivered == 0 && !is_new {
            return Ok(log);
        }
        match log.read_again(region).await {
            // The record at the position may be the last one that was deleted, so try the next one.
            Err(failure)
                if failure.code == Code::SnapshotTooOld
                    && position.delivered == 0
                    && !is_suspect =>
            {
                log.entries = None;
            }
            read => {
                let seen = read.map_err(explain)?;
                let ts = seen.as_ref().map_or(0, |seen| seen.record.ts().0);
                if (position.ts != 0 || is_suspect) && position.ts != ts {
                    let what = format!("record {last} of channel {channel} is another one");
                    return Err(in_lost_tail(&what));
                }
                log.position.ts = ts;
                log.next = seen.filter(|_| position.delivered > 0);
            }
        }
        if log.next.is_none() && last < end {
            if log.entries.is_none() {
                let entries = region.records_of(
                    Some(std::slice::from_ref(&collection)),
                    channel,
                    last.next(),
                );
                log.entries = Some(entries.await.map_err(explain)?);
            }
            log.advance(region).await?;
        }
        Ok(log)
    }

    /// Rereads the record at the current position. Returns `None` at the beginning of the log.
    async fn read_again(&mut self, region: &Region) -> Result<Option<Next>, Failure> {
        let last = Lsn(self.position.lsn);
        if last == Lsn(0) {
            return Ok(None);
        }
        let entries = region.records_of(
            Some(std::slice::from_ref(&self.collection)),
            ChannelId(self.position.channel),
            last,
        );
        self.entries = Some(entries.await?);
        let entry = self.next_entry().await?;
        let mut seen = self.decode(region, entry).await?;
        seen.delivered = self.position.delivered;
        Ok(Some(seen))
    }

    /// Reads the record after the position into [`Self::next`].
    pub(crate) async fn advance(&mut self, region: &Region) -> Result<(), Failure> {
        self.next = None;
        if Lsn(self.position.lsn) < self.end {
            let entry = self.next_entry().await.map_err(explain)?;
            self.next = Some(self.decode(region, entry).await?);
        }
        Ok(())
    }

    async fn next_entry(&mut self) -> Result<WalEntry, Failure> {
        let entries = (self.entries).get_or_insert_with(|| futures::stream::empty().boxed());
        let entry = entries.try_next().await?;
        entry.ok_or_else(|| Failure::new(Code::Unavailable, "the log is closed"))
    }

    // `&mut`, because the stream of entries is not `Sync`.
    async fn decode(&mut self, region: &Region, entry: WalEntry) -> Result<Next, Failure> {
        let channel = self.position.channel;
        let lsn = entry.lsn;
        let bytes = entry.payload.len();
        let keys = region.store.keys();
        let entries = std::slice::from_ref(&entry);
        let decoder = Decoder::for_collections(keys, entries, &[self.collection]).await;
        let decode = move || decoder.decode(ChannelId(channel), &entry);
        let record = region
            .proxy
            .pool()
            .run_sized(bytes as u64, decode)
            .await??;
        Ok(Next {
            lsn,
            record,
            bytes,
            delivered: 0,
        })
    }
}

/// Adds advice to a failure that says that the records are no longer stored.
fn explain(failure: Failure) -> Failure {
    if failure.code != Code::SnapshotTooOld {
        return failure;
    }
    let problem = format!(
        "this site does not have the next changes any more ({}): export the collection, and read the changes since the moment of the export",
        failure.message
    );
    Failure::new(Code::SnapshotTooOld, problem)
}
