//! Verifies and repairs the archive. Each copy of it divides the records into files in its own way, so
//! a repair goes by positions.

use std::{collections::BTreeSet, ops::RangeInclusive};

use futures::{StreamExt, stream};
use holdfast_node_api::stream_node::PositionsRequest;
use holdfast_storage::{
    ObjectInfo, StorageError,
    archive::{Archive, ArchivedFile, ArchivedRecord},
    history::Kind,
    imported,
    transfer::Throttle,
};
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Pass,
    pass::{ARRIVAL_MAX, POLL, READS, Target},
    unless_damaged,
};

/// The name and the problem under which a gap is reported.
fn describe_gap(channel: ChannelId, first: Lsn, last: Lsn) -> (String, String) {
    (
        format!("archive/{channel}/{first}-{last}"),
        format!("the archive of channel {channel} has a gap: it lacks records {first} to {last}"),
    )
}

impl Pass<'_> {
    /// Scrubs the archive of a channel, and adds the imported files that its records name to
    /// `imported`.
    pub(super) async fn scrub_archive(
        &self,
        target: &Target,
        channel: ChannelId,
        imported: &mut Vec<ObjectInfo>,
    ) -> Result<(), Failure> {
        let archive = &target.history.archive(channel).await?;
        let mut files = archive.list().await?.files_in_use();
        files.retain(|file| !self.was_read(&target.span_of_records(channel, *file), &file.name()));
        files.sort_by_key(|file| *file.positions().end());
        let reads = stream::iter(files).map(|file| async move {
            self.acquire(file.size()).await;
            (file, archive.verify(file).await)
        });
        let mut reads = reads.buffered(READS).boxed();
        let mut damaged = Vec::new();
        while let Some((file, read)) = reads.next().await {
            self.report.lock().objects += 1;
            let known = damaged.len() + imported.len();
            match read {
                // A missing file was either combined with others, or shows up as a gap.
                Err(StorageError::NotFound { .. }) => {}
                Err(error @ StorageError::Damaged { .. }) => {
                    damaged.push((file, error.to_string()));
                }
                read => add_imported(&read?, imported)?,
            }
            let reads_again = damaged.len() + imported.len() > known;
            self.advance(&target.span_of_records(channel, file), reads_again)
                .await;
        }
        let mut has_written = false;
        for (file, problem) in damaged {
            let mut repair = None;
            if let Some((records, source)) = self.records_of(target, channel, file).await {
                add_imported(&records, imported)?;
                archive.rewrite(file, records).await?;
                has_written = true;
                repair = Some(format!("copied from {source}"));
            }
            self.note_other(target, file.name(), problem, repair).await;
        }
        for gap in self.gaps(target, channel, archive).await? {
            let (first, last) = gap.into_inner();
            let mut next = first;
            let mut repair = None;
            while next <= last
                && let Some((records, source)) =
                    self.fetch_records(target, channel, next..=last).await
            {
                next.0 += records.len() as u64;
                add_imported(&records, imported)?;
                archive.backfill(records).await?;
                has_written = true;
                repair = (next > last).then(|| format!("copied from {source}"));
            }
            let (object, mut problem) = describe_gap(channel, first, last);
            if target.is_second && repair.is_none() {
                problem += "; if they were trimmed before it had them, this ends after second_bucket.retention";
            }
            self.note_other(target, object, problem, repair).await;
        }
        // The copies may have records that were purged here.
        if has_written && !target.is_second {
            unless_damaged(Box::pin(self.scrub.space.sweep_again(channel)).await)?;
        }
        Ok(())
    }

    /// Adds the imported files that a restart of the requested collections may read.
    pub(super) async fn unflushed_imports(
        &self,
        imported: &mut Vec<ObjectInfo>,
    ) -> Result<(), Failure> {
        let snapshot = self.scrub.catalog.snapshot();
        let metas = snapshot
            .collections_with_hidden()
            .filter(|meta| self.covers(meta.id));
        let channels: BTreeSet<ChannelId> = metas.flat_map(|meta| meta.shards.clone()).collect();
        let base = self.first.history.present_base(None).await?;
        for channel in channels {
            let mut batches = self
                .first
                .history
                .archive(channel)
                .await?
                .read(base.checkpoint(channel).next());
            while let Some(batch) = batches.next().await {
                add_imported(&unless_damaged(batch)?.unwrap_or_default(), imported)?;
            }
        }
        Ok(())
    }

    /// Describes the first gap among the unflushed records that a channel's owner has archived. It
    /// reads no file, and does not wait for the records that are on their way.
    pub(super) async fn check_unflushed(
        &self,
        channel: ChannelId,
    ) -> Result<Option<(String, String)>, Failure> {
        let request = PositionsRequest {
            channel: channel.0,
            collection: 0,
        };
        let asking = self.scrub.streams.channel_positions(&request);
        let positions = timeout(ARRIVAL_MAX, asking).await.map_err(|_| {
            let problem = format!("the owner of channel {channel} does not answer");
            Failure::new(Code::Unavailable, problem)
        })??;
        let archived = Lsn(positions.archived);
        if self.first_gap(channel, archived).await?.is_none() {
            return Ok(None);
        }
        // A listing is not a snapshot, and small files may have been combined meanwhile.
        sleep(POLL).await;
        let gap = self.first_gap(channel, archived).await?;
        Ok(gap.map(|it| describe_gap(channel, *it.start(), *it.end())))
    }

    /// The first unflushed records up to `last` that no file has.
    async fn first_gap(
        &self,
        channel: ChannelId,
        last: Lsn,
    ) -> Result<Option<RangeInclusive<Lsn>>, Failure> {
        let history = &self.first.history;
        let archive = history.archive(channel).await?;
        let listing = archive.list().await?;
        let checkpoint = history.checkpoints().await?.checkpoint(channel);
        let flushed = checkpoint.max(listing.marked());
        Ok(listing.missing(flushed, last).into_iter().next())
    }

    /// The records that are needed and that no file has.
    async fn gaps(
        &self,
        target: &Target,
        channel: ChannelId,
        archive: &Archive,
    ) -> Result<Vec<RangeInclusive<Lsn>>, Failure> {
        if !self.parts.as_deref().is_some_and(|parts| parts.has_archive) {
            return Ok(Vec::new());
        }
        // Only the owner of the channel can tell that the last files are gone.
        let asking = self
            .scrub
            .streams
            .point_of_channel(channel, Timestamp::ZERO);
        let end = timeout(ARRIVAL_MAX, asking)
            .await
            .ok()
            .and_then(Result::ok)
            .map_or(Lsn(0), |it| it.lsn);
        let deadline = Instant::now() + ARRIVAL_MAX;
        let mut before = Vec::new();
        loop {
            let listing = archive.list().await?.with_filtered();
            let after = self.replayed_after(target, channel).await?;
            let is_behind =
                target.is_second && self.second_status().is_none_or(|it| !it.lag.is_zero());
            let last = if is_behind {
                listing.last()
            } else {
                listing.last().max(end)
            };
            let gaps = listing.missing(after.unwrap_or(listing.marked()), last);
            // A listing is not a snapshot, and the last records may be on their way.
            if gaps.is_empty()
                || (gaps == before && last == listing.last())
                || Instant::now() > deadline
            {
                return Ok(gaps);
            }
            before = gaps;
            sleep(POLL).await;
        }
    }

    /// The position after which the past needs every record. Before that, records that only a longer
    /// window could use may have been removed.
    async fn replayed_after(
        &self,
        target: &Target,
        channel: ChannelId,
    ) -> Result<Option<Lsn>, Failure> {
        let listing = target.history.list().await?;
        let mut base = listing.oldest_base();
        if !target.is_second {
            let window = self.scrub.recovery.window;
            let begin = self.scrub.window.start_of_window(window);
            let earlier = listing
                .bases()
                .filter(|it| it.kind == Kind::Base(None) && it.ts <= begin);
            base = earlier.max().or(base).filter(|_| !window.is_zero());
        }
        let base = match base {
            Some(entry) => unless_damaged(target.history.base(entry).await)?,
            None => None,
        };
        Ok(base.map(|base| base.checkpoint(channel)))
    }

    /// All records of a damaged file, and where the last of them were found.
    async fn records_of(
        &self,
        target: &Target,
        channel: ChannelId,
        file: ArchivedFile,
    ) -> Option<(Vec<ArchivedRecord>, String)> {
        let (mut next, last) = file.positions().into_inner();
        let mut all = Vec::new();
        loop {
            let (records, source) = self.fetch_records(target, channel, next..=last).await?;
            next.0 += records.len() as u64;
            all.extend(records);
            if next > last {
                return Some((all, source));
            }
        }
    }

    /// At least one record from the start of a range, if this pass repairs.
    async fn fetch_records(
        &self,
        target: &Target,
        channel: ChannelId,
        range: RangeInclusive<Lsn>,
    ) -> Option<(Vec<ArchivedRecord>, String)> {
        let parts = self.parts.as_deref().filter(|_| self.request.repairs)?;
        let mut found = None;
        if let Some((other, name)) = self.other_in_step(target).await {
            let batch = other
                .history
                .archive(channel)
                .await
                .ok()?
                .read(*range.start())
                .next()
                .await;
            found = batch
                .and_then(Result::ok)
                .map(|records| (records, name.to_owned()));
        }
        let (mut records, source) = match found {
            Some(found) => found,
            None => parts.replicas.fetch_records(channel, range.clone()).await?,
        };
        records.retain(|record| range.contains(&record.lsn));
        let bytes = records
            .iter()
            .map(|record| record.payload.len() as u64)
            .sum();
        self.acquire(bytes).await;
        (records.first()?.lsn == *range.start()).then_some((records, source))
    }
}

fn add_imported(records: &[ArchivedRecord], files: &mut Vec<ObjectInfo>) -> Result<(), Failure> {
    for record in records {
        files.extend(imported::objects(&record.payload)?);
    }
    Ok(())
}
