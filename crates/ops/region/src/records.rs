//! The records of a channel from any position on: from the log, or where that is trimmed, from the
//! archive.

use std::{collections::VecDeque, sync::Arc};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_storage::{
    archive::{Archive, ArchiveError, ArchivedRecord},
    mirror::Position,
};
use holdfast_types::{ChannelId, Code, Failure, Lsn};
use holdfast_wal::{TailStream, WalEntry, WalError};

use crate::Region;

enum Source {
    Log(TailStream),
    Archive(BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>>),
}

struct Reader {
    region: Region,
    channel: ChannelId,
    next: Lsn,
    source: Source,
    /// Archived records from `next` on.
    ready: VecDeque<ArchivedRecord>,
}

impl Region {
    /// The records of a channel from `from` on, without a gap, and then new ones as they come. The
    /// stream ends only after an error.
    ///
    /// # Errors
    /// Here or from the stream: `SnapshotTooOld` if neither the log nor the archive has the next
    /// record; `Corrupt` if the log ends before `from`; or a store is unreachable.
    pub async fn records(
        &self,
        channel: ChannelId,
        from: Lsn,
    ) -> Result<BoxStream<'static, Result<WalEntry, Failure>>, Failure> {
        let next = from.max(Lsn(1));
        let (source, ready) = self.open_records(channel, next).await?;
        let reader = Reader {
            region: self.clone(),
            channel,
            next,
            source,
            ready,
        };
        let records = stream::try_unfold(reader, |mut reader| async move {
            let entry = reader.read().await?;
            reader.next = entry.lsn.next();
            Ok::<_, Failure>(Some((entry, reader)))
        });
        Ok(records.boxed())
    }

    async fn open_records(
        &self,
        channel: ChannelId,
        from: Lsn,
    ) -> Result<(Source, VecDeque<ArchivedRecord>), Failure> {
        match self.wal.tail(channel, from).await {
            Err(WalError::Trimmed { .. }) => self.open_archive(channel, from).await,
            entries => Ok((Source::Log(entries?), VecDeque::new())),
        }
    }

    async fn open_archive(
        &self,
        channel: ChannelId,
        from: Lsn,
    ) -> Result<(Source, VecDeque<ArchivedRecord>), Failure> {
        let era = Position::of(&*self.meta).await?.era;
        let mut batches = Archive::new(Arc::clone(&self.store), era, channel).read(from);
        match batches.next().await {
            None | Some(Err(ArchiveError::Gap { .. })) => Err(gone(channel, from)),
            Some(batch) => Ok((Source::Archive(batches), batch?.into())),
        }
    }
}

impl Reader {
    async fn read(&mut self) -> Result<WalEntry, Failure> {
        let (channel, next) = (self.channel, self.next);
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Ok(WalEntry {
                    lsn: record.lsn,
                    epoch: record.epoch,
                    payload: record.payload,
                });
            }
            (self.source, self.ready) = match &mut self.source {
                Source::Log(entries) => match entries.next().await {
                    Some(Ok(entry)) if entry.is_lost() => return Err(gone(channel, next)),
                    Some(Err(WalError::Trimmed { .. })) => {
                        self.region.open_archive(channel, next).await?
                    }
                    entry => return Ok(entry.unwrap_or(Err(WalError::Closed))?),
                },
                Source::Archive(batches) => match batches.next().await {
                    // The log may have what the archive lacks.
                    None | Some(Err(ArchiveError::Gap { .. })) => {
                        self.region.open_records(channel, next).await?
                    }
                    Some(batch) => {
                        self.ready = batch?.into();
                        continue;
                    }
                },
            };
        }
    }
}

fn gone(channel: ChannelId, lsn: Lsn) -> Failure {
    let problem = format!("neither the log nor the archive of channel {channel} has record {lsn}");
    Failure::new(Code::SnapshotTooOld, problem)
}
