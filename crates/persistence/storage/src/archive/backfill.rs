//! Handles the older archive of a seeded site: keeps the records that it shares with its primary,
//! and fills in the others from the primary.

use std::{collections::BTreeSet, ops::RangeInclusive};

use holdfast_types::Lsn;

use super::{
    Archive, ArchivedRecord, Listing,
    listing::File,
    names::{self, Kind},
};
use crate::StorageError;

impl Listing {
    /// The positions after `after` and up to `last` that no file has, filtered or not, in order.
    #[must_use]
    pub fn missing(&self, after: Lsn, last: Lsn) -> Vec<RangeInclusive<Lsn>> {
        let mut missing = Vec::new();
        let mut next = after.next();
        let mut all = self.clone();
        all.add(self.filtered.clone());
        for run in all.runs() {
            missing.push(next..=Lsn(run.start().0 - 1).min(last));
            next = next.max(run.end().next());
        }
        missing.push(next..=last);
        missing.retain(|range| !range.is_empty());
        missing
    }
}

impl Archive {
    /// Deletes the records after `last`, and all flush marks. Every earlier record stays, because no other
    /// site may have it any more.
    ///
    /// # Errors
    /// The object store is unreachable or full. The call can be repeated.
    pub async fn truncate(&self, last: Lsn) -> Result<(), StorageError> {
        Box::pin(self.split_after(last)).await?;
        let overview = self.overview().await?;
        let mut objects = self.files_in(&overview.history(self.timeline)).await?;
        objects.extend(overview.names);
        // This timeline's fork already hides the later records of earlier timelines.
        objects.retain(|(name, _)| match name.kind {
            Kind::Mark(_) => false,
            Kind::Fork { .. } if name.timeline < self.timeline => last > Lsn(0),
            Kind::Records { first, .. } | Kind::Filtered { first, .. }
                if name.timeline < self.timeline =>
            {
                first <= last
            }
            Kind::Fork { last: end, .. }
            | Kind::Records { last: end, .. }
            | Kind::Filtered { last: end, .. } => name.timeline == self.timeline && end <= last,
        });
        let kept: BTreeSet<String> = objects.iter().map(|(name, _)| name.to_string()).collect();
        self.store
            .delete_folder_except(&names::top(self.channel), &kept)
            .await
    }

    /// Writes a copy that ends at `last` of each file and fork of this timeline that extends beyond
    /// `last`.
    async fn split_after(&self, last: Lsn) -> Result<(), StorageError> {
        let overview = self.overview().await?;
        let listing = self.list_some(&overview, Lsn(0), usize::MAX).await?;
        for file in listing.files.into_iter().chain(listing.filtered) {
            if let Some(folder) = file.name.folder()
                && folder.timeline == self.timeline
                && (file.first..file.last).contains(&last)
            {
                match self.read_file(File { last, ..file }).await {
                    // Skipping the file leaves a gap, which a backfill or a repair may close.
                    Err(StorageError::Damaged { .. } | StorageError::NotFound { .. }) => {}
                    read => self.put_into(folder.start, read?).await?,
                }
            }
        }
        for (name, _) in overview.names {
            if let Kind::Fork { parent, last: end } = name.kind
                && name.timeline == self.timeline
                && end > last
            {
                let parent = Self {
                    timeline: parent,
                    ..self.clone()
                };
                parent.fork(self.timeline, last).await?;
            }
        }
        Ok(())
    }

    /// Writes consecutive records from before the beginning of the log, while the channel's owner
    /// archives new ones. Placeholders among them make it a filtered file.
    ///
    /// # Errors
    /// The object store is unreachable or full.
    pub async fn backfill(&self, records: Vec<ArchivedRecord>) -> Result<(), StorageError> {
        let Some(first) = records.first().map(|record| record.lsn) else {
            return Ok(());
        };
        // Reuse the existing folder: the owner may be filling it, and a new folder after it would
        // hide the archive's end.
        let overview = self.overview().await?;
        let folder = overview
            .history(self.timeline)
            .into_iter()
            .rfind(|it| it.start <= first);
        let start = folder.map_or(Lsn(1), |it| it.start);
        self.put_into(start, records).await
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;
    use holdfast_types::{ChannelId, Epoch};

    use std::sync::Arc;

    use super::*;
    use crate::Store;
    use crate::timeline::Timeline;

    fn records(range: RangeInclusive<u64>, payload: &'static [u8]) -> Vec<ArchivedRecord> {
        let record = |lsn| ArchivedRecord {
            lsn: Lsn(lsn),
            epoch: Epoch(1),
            payload: payload.into(),
        };
        range.map(record).collect()
    }

    #[tokio::test]
    async fn a_truncation_keeps_every_earlier_record_of_all_timelines() {
        for last in 0..=9 {
            let folder = tempfile::tempdir().unwrap();
            let store = Arc::new(Store::open_local(folder.path()).unwrap());
            let open = |timeline| {
                Archive::new(
                    Arc::clone(&store),
                    Timeline::anonymous(timeline),
                    ChannelId(0),
                )
            };
            open(1).put(records(1..=3, b"old")).await.unwrap();
            open(1).fork(2, Lsn(2)).await.unwrap();
            open(2).put(records(3..=5, b"old")).await.unwrap();
            open(2).fork(3, Lsn(5)).await.unwrap();
            // The second file supersedes the first.
            for range in [6..=7, 6..=9] {
                open(3).put(records(range, b"old")).await.unwrap();
            }
            for _ in 0..2 {
                open(3).truncate(Lsn(last)).await.unwrap();
                assert_eq!(open(3).list().await.unwrap().last(), Lsn(last));
            }
            let new = records(last + 1..=10, b"new");
            open(3).put(new.clone()).await.unwrap();
            let read = open(3).read(Lsn(1)).try_concat().await.unwrap();
            assert_eq!(read, [records(1..=last, b"old"), new].concat());
        }
    }

    #[tokio::test]
    async fn lost_records_are_replaced_while_new_ones_are_archived() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_local(folder.path()).unwrap());
        let open = || Archive::new(Arc::clone(&store), Timeline::anonymous(1), ChannelId(0));
        open().put(records(1..=2, b"kept")).await.unwrap();
        let mixed = [records(3..=3, b"kept"), records(4..=5, b"lost")];
        open().put(mixed.concat()).await.unwrap();
        open().truncate(Lsn(3)).await.unwrap();
        let owner = open();
        owner.put(records(8..=8, b"kept")).await.unwrap();
        let missing = open().list().await.unwrap().missing(Lsn(0), Lsn(7));
        assert_eq!(missing, [Lsn(4)..=Lsn(7)]);
        for lsn in 4..=7 {
            open().backfill(records(lsn..=lsn, b"kept")).await.unwrap();
        }
        owner.put(records(9..=9, b"kept")).await.unwrap();
        for first in [1, 9] {
            let read = open().read(Lsn(first)).try_concat().await.unwrap();
            assert_eq!(read, records(first..=9, b"kept"));
        }
    }
}
