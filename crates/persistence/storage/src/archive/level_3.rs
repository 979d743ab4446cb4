//! Deletes lost records in place. Only a second bucket needs that, if it has missed a seeding at
//! format level 3, which began no timeline.

use std::collections::BTreeSet;

use holdfast_types::Lsn;

use super::{
    Archive,
    listing::File,
    names::{self, Kind},
};
use crate::StorageError;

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
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::TryStreamExt;
    use holdfast_types::ChannelId;

    use super::*;
    use crate::{Store, archive::backfill::tests::records, timeline::Timeline};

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
}
