//! Reads the records of a channel from a position on.

use std::collections::VecDeque;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_types::Lsn;

use super::{
    Archive, ArchiveError, ArchivedRecord, Listing,
    file::{Fetched, READS},
};
use crate::StorageError;

/// Approximate maximum bytes of one batch, and of the files that are fetched for it.
const BATCH_BYTES: u64 = 16 << 20;
/// How many times the files are relisted for one batch. They change when they are combined.
const LISTINGS_MAX: usize = 3;
/// Later folders that are listed together with the one that has the next record.
const FOLDERS_AHEAD: usize = 1;

/// What a reader keeps from one batch to the next.
#[derive(Default)]
struct Reader {
    listing: Option<Listing>,
    /// Files that were fetched and did not fit into a batch yet, without a gap between them.
    ahead: VecDeque<Fetched>,
}

impl Archive {
    /// Streams the records from `from` on (0 means 1) in batches: in order, each once, none left out.
    /// The stream ends with the archive, or after an error: [`ArchiveError::Gap`] if records are
    /// missing, or a file is damaged, or the store is unreachable. All records before a gap or a
    /// damaged file come first.
    pub fn read(&self, from: Lsn) -> BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>> {
        let start = (self.clone(), Reader::default(), from.max(Lsn(1)));
        let batches = stream::try_unfold(start, |(archive, mut reader, next)| async move {
            let batch = archive.read_batch(&mut reader, next).await?;
            let after = batch.last().map(|record| record.lsn.next());
            Ok(after.map(|next| (batch, (archive, reader, next))))
        });
        batches.boxed()
    }

    /// Reads a batch of records from `next` on. The batch is empty at the end of the archive.
    async fn read_batch(
        &self,
        Reader { listing, ahead }: &mut Reader,
        next: Lsn,
    ) -> Result<Vec<ArchivedRecord>, ArchiveError> {
        let has_next = |it: &Fetched| (it.file.first..=it.file.last).contains(&next);
        if !ahead.front().is_some_and(has_next) {
            *ahead = self.fetch_from(listing, next).await?;
        }
        let mut records: Vec<ArchivedRecord> = Vec::new();
        let mut bytes = 0;
        while let Some(fetched) =
            ahead.pop_front_if(|it| records.is_empty() || bytes + it.file.size <= BATCH_BYTES)
        {
            bytes += fetched.file.size;
            let next = records.last().map_or(next, |record| record.lsn.next());
            match self.decode(fetched).await {
                Ok(found) => records.extend(found.into_iter().filter(|it| it.lsn >= next)),
                Err(error) if records.is_empty() => return Err(error.into()),
                // The next batch begins with the file that failed.
                Err(_) => ahead.clear(),
            }
        }
        self.before_removed(records)
    }

    /// Fetches some files, of which the first has the record `next`. Returns none at the end of the
    /// archive.
    async fn fetch_from(
        &self,
        listing: &mut Option<Listing>,
        next: Lsn,
    ) -> Result<VecDeque<Fetched>, ArchiveError> {
        listing.take_if(|known| known.has_more && known.files_from(next).is_empty());
        let mut listings = 0;
        loop {
            listings += 1;
            let mut known = match listing.take() {
                Some(known) => known,
                // Before records are called missing, they are looked for in all folders.
                None if listings == LISTINGS_MAX => self.list().await?,
                None => {
                    let overview = self.overview().await?;
                    self.list_some(&overview, next, FOLDERS_AHEAD).await?
                }
            };
            self.admit_filtered(&mut known);
            match self.fetch_listed(&known, next).await {
                // A gap is rechecked too: a listing is not a snapshot of the store.
                Err(
                    ArchiveError::Gap { .. } | ArchiveError::Storage(StorageError::NotFound { .. }),
                ) if listings < LISTINGS_MAX => {}
                read => {
                    *listing = Some(known);
                    return read;
                }
            }
        }
    }

    async fn fetch_listed(
        &self,
        listing: &Listing,
        next: Lsn,
    ) -> Result<VecDeque<Fetched>, ArchiveError> {
        if next > listing.last() && !listing.has_more {
            return Ok(VecDeque::new());
        }
        let files = listing.files_from(next);
        let mut count = 0;
        let mut bytes = 0;
        let mut reached = next;
        for file in files.iter().take(READS) {
            bytes += file.size;
            if file.first > reached || (count > 0 && bytes > BATCH_BYTES) {
                break;
            }
            count += 1;
            reached = file.last.next();
        }
        if count == 0 {
            let later = files.first();
            return Err(ArchiveError::Gap {
                channel: self.channel,
                first: next,
                last: later.map_or(listing.last(), |file| Lsn(file.first.0 - 1)),
            });
        }
        let mut fetched = VecDeque::new();
        match self.fetch_files(&files[..count], &mut fetched).await {
            Err(error) if fetched.is_empty() => Err(error.into()),
            // A later batch begins with the file that failed.
            _ => Ok(fetched),
        }
    }
}
