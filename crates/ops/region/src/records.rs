//! The records of a channel: where they end, and all from any position on, from the log or, where that
//! is trimmed, from the archive.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_node_api::stream_node::ChannelPoint;
use holdfast_storage::{
    archive::{Archive, ArchiveError, ArchivedRecord},
    mirror::Position,
};
use holdfast_stream_node::PrimarySite;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use holdfast_wal::{TailStream, WalEntry, WalError};

use crate::{Primaries, Region, terms::within};

/// How long the primary may take to say where a channel ends.
const ASK_MAX: Duration = Duration::from_secs(10);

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
    /// A point of a channel that has every write acknowledged so far, at whichever site.
    ///
    /// A standby site always asks its primary. Its own clock does not tell what it lacks, because the
    /// primary's timestamps may be ahead of it.
    ///
    /// # Errors
    /// `Unavailable` if the channel's owner or its primary does not answer.
    pub async fn acknowledged(&self, channel: ChannelId) -> Result<ChannelPoint, Failure> {
        let mut ts = Timestamp::ZERO;
        if !self.catalog.snapshot().is_home(channel) {
            let primaries = Primaries {
                link: Arc::clone(&self.link),
                catalog: Arc::clone(&self.catalog),
            };
            let theirs = within(ASK_MAX, "it", primaries.point(channel, ts)).await;
            let theirs = theirs.map_err(|failure| {
                let problem = format!(
                    "this site is a standby, and can't ask its primary for the newest writes: {failure}; try again, or at the primary"
                );
                Failure::new(Code::Unavailable, problem)
            })?;
            ts = theirs.ts;
        }
        self.streams.point_of_channel(channel, ts).await
    }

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
