//! Fills in the older archive of a seeded site with records from its primary.

use std::ops::RangeInclusive;

use holdfast_types::Lsn;

use super::{Archive, ArchivedRecord, Listing};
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
pub(super) mod tests {
    use futures::TryStreamExt;
    use holdfast_types::{ChannelId, Epoch};

    use std::sync::Arc;

    use super::*;
    use crate::Store;
    use crate::timeline::Timeline;

    pub(crate) fn records(
        range: RangeInclusive<u64>,
        payload: &'static [u8],
    ) -> Vec<ArchivedRecord> {
        let record = |lsn| ArchivedRecord {
            lsn: Lsn(lsn),
            epoch: Epoch(1),
            payload: payload.into(),
        };
        range.map(record).collect()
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
