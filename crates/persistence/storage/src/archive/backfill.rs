//! The older records at a site that was seeded: it keeps those that its primary has too, and gets the
//! others from there.

use std::{collections::HashSet, ops::RangeInclusive};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_types::Lsn;

use super::{Archive, ArchivedRecord, Listing, cleanup::DELETES, names};
use crate::StorageError;

impl Listing {
    /// The positions after `after` and up to `last` that can't be read, in order.
    #[must_use]
    pub fn missing(&self, after: Lsn, last: Lsn) -> Vec<RangeInclusive<Lsn>> {
        let (mut missing, mut next) = (Vec::new(), after.next());
        for run in self.runs() {
            missing.push(next..=Lsn(run.start().0 - 1).min(last));
            next = next.max(run.end().next());
        }
        missing.push(next..=last);
        missing.retain(|range| !range.is_empty());
        missing
    }
}

impl Archive {
    /// Deletes everything but the files of this era that end at or before `last`.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn truncate(&self, last: Lsn) -> Result<(), StorageError> {
        let mut files = self.list().await?.files;
        files.retain(|file| file.name.era == self.era && file.last <= last);
        let kept: HashSet<String> = files.iter().map(|file| file.name.to_string()).collect();
        let mut deletes = Vec::new();
        for (name, _) in self.store.list_sizes(&names::top(self.channel)).await? {
            if !kept.contains(&name) {
                deletes.push(async move { self.store.delete_named(&name).await });
            }
        }
        let deletes = stream::iter(deletes).buffer_unordered(DELETES);
        deletes.try_collect().await
    }

    /// Writes consecutive records from before the beginning of the log, while the channel's owner
    /// archives new ones.
    ///
    /// # Errors
    /// The object store is unreachable or full.
    pub async fn backfill(&self, records: Vec<ArchivedRecord>) -> Result<(), StorageError> {
        let Some(first) = records.first().map(|record| record.lsn) else {
            return Ok(());
        };
        // The owner may be filling that folder, and a new one after it would hide the archive's end.
        let folders = self.overview().await?.folders;
        let folder = (folders.iter()).rfind(|it| it.era == self.era && it.start <= first);
        let start = folder.map_or(Lsn(1), |it| it.start);
        self.put_into(start, records).await
    }
}
