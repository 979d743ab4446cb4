//! The records of one channel after a reader's position.

use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use holdfast_region::Region;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};
use holdfast_wal::{WalEntry, record::Record};

use crate::cursor::{Position, in_lost_tail};

type Entries = BoxStream<'static, Result<WalEntry, Failure>>;

/// A record that is not delivered yet, or only in part.
pub(crate) struct Next {
    pub(crate) lsn: Lsn,
    pub(crate) record: Record,
    /// Its size in the log.
    pub(crate) bytes: usize,
    /// How many of its changes were delivered.
    pub(crate) delivered: u64,
}

/// A channel that is being read.
pub(crate) struct Log {
    pub(crate) position: Position,
    /// `None` at the end.
    pub(crate) next: Option<Next>,
    /// `None` if there was nothing to read.
    entries: Option<Entries>,
    /// No record after this one is wanted.
    end: Lsn,
}

impl Log {
    /// Opens the records after `position`, up to `end`.
    ///
    /// After a failover, other records have the positions of those that were lost. So the record at the
    /// position is read again, and must be the one that the reader has seen. A reader that `is_new` has
    /// not seen it, and learns its timestamp.
    pub(crate) async fn open(
        region: &Region,
        position: Position,
        end: Lsn,
        is_new: bool,
    ) -> Result<Self, Failure> {
        let (channel, last) = (ChannelId(position.channel), Lsn(position.lsn));
        if last > end {
            let what = format!("channel {channel} ends before record {last}");
            return Err(in_lost_tail(&what));
        }
        let mut log = Self {
            position,
            next: None,
            entries: None,
            end,
        };
        if last == end && position.delivered == 0 && !is_new {
            return Ok(log);
        }
        match log.read_again(region).await {
            // It may be the last record that was deleted.
            Err(failure) if failure.code == Code::SnapshotTooOld && position.delivered == 0 => {
                log.entries = None;
            }
            read => {
                let seen = read.map_err(explain)?;
                let ts = seen.as_ref().map_or(0, |seen| seen.record.ts().0);
                if position.ts != 0 && position.ts != ts {
                    let what = format!("record {last} of channel {channel} is another one");
                    return Err(in_lost_tail(&what));
                }
                log.position.ts = ts;
                log.next = seen.filter(|_| position.delivered > 0);
            }
        }
        if log.next.is_none() && last < end {
            if log.entries.is_none() {
                log.entries = Some(
                    region
                        .records(channel, last.next())
                        .await
                        .map_err(explain)?,
                );
            }
            log.advance(region).await?;
        }
        Ok(log)
    }

    /// The record at the position; `None` at the beginning of the log, or if it was lost for good.
    async fn read_again(&mut self, region: &Region) -> Result<Option<Next>, Failure> {
        let last = Lsn(self.position.lsn);
        if last == Lsn(0) {
            return Ok(None);
        }
        let entries = region.records(ChannelId(self.position.channel), last);
        self.entries = Some(entries.await?);
        let entry = self.next_entry().await?;
        if entry.is_lost() && entry.lsn == last {
            return Ok(None);
        }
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
        let (channel, lsn, bytes) = (self.position.channel, entry.lsn, entry.payload.len());
        if entry.is_lost() {
            let what = format!("records up to {lsn} of channel {channel} were given up");
            return Err(in_lost_tail(&what));
        }
        let pool = region.proxy.pool();
        let decoded = pool.run_sized(bytes as u64, move || Record::decode(entry.payload));
        let record = decoded.await?.map_err(|error| {
            (error.to_failure()).within(format_args!("channel {channel}, record {lsn}"))
        })?;
        Ok(Next {
            lsn,
            record,
            bytes,
            delivered: 0,
        })
    }
}

/// Adds the remedy for records that are gone.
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
