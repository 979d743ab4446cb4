//! Reads the records of a channel from a position on.

use futures::{
    StreamExt, future,
    stream::{self, BoxStream},
};
use holdfast_types::Lsn;

use super::{Archive, ArchiveError, ArchivedRecord, Listing, codec, compute, listing::File};
use crate::StorageError;
use crate::timeline::check_server;

/// Maximum files that are read concurrently.
const READS: usize = 32;
/// Approximate maximum bytes of one batch.
const BATCH_BYTES: u64 = 16 << 20;
/// How many times the files are relisted for one batch. They change when they are combined.
const LISTINGS_MAX: usize = 3;
/// Later folders that are listed together with the one that has the next record.
const FOLDERS_AHEAD: usize = 1;

impl Archive {
    /// Streams the records from `from` on (0 means 1) in batches: in order, each once, none left out.
    /// The stream ends with the archive, or after an error: [`ArchiveError::Gap`] if records are
    /// missing, or a file is damaged, or the store is unreachable. All records before a gap or a
    /// damaged file come first.
    #[must_use]
    pub fn read(&self, from: Lsn) -> BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>> {
        let start = (self.clone(), None, from.max(Lsn(1)));
        let batches = stream::try_unfold(start, |(archive, mut listing, next)| async move {
            let batch = archive.read_batch(&mut listing, next).await?;
            let after = batch.last().map(|record| record.lsn.next());
            Ok(after.map(|next| (batch, (archive, listing, next))))
        });
        batches.boxed()
    }

    /// Reads a batch of records from `next` on. The batch is empty at the end of the archive.
    async fn read_batch(
        &self,
        listing: &mut Option<Listing>,
        next: Lsn,
    ) -> Result<Vec<ArchivedRecord>, ArchiveError> {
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
            match self.read_listed(&known, next).await {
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

    async fn read_listed(
        &self,
        listing: &Listing,
        next: Lsn,
    ) -> Result<Vec<ArchivedRecord>, ArchiveError> {
        if next > listing.last() && !listing.has_more {
            return Ok(Vec::new());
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
        let mut records = Vec::new();
        match self.read_files(&files[..count], next, &mut records).await {
            Err(error) if records.is_empty() => Err(error.into()),
            // The next batch begins with the file that failed.
            _ => self.before_removed(records),
        }
    }

    /// Adds the records from `next` on to `records`, up to the first file that can't be read. There
    /// must be no gap between the files.
    pub(super) async fn read_files(
        &self,
        files: &[File],
        mut next: Lsn,
        records: &mut Vec<ArchivedRecord>,
    ) -> Result<(), StorageError> {
        for some in files.chunks(READS) {
            for read in future::join_all(some.iter().map(|file| self.read_file(*file))).await {
                records.extend(read?.into_iter().filter(|record| record.lsn >= next));
                next = records.last().map_or(next, |record| record.lsn.next());
            }
        }
        Ok(())
    }

    pub(super) async fn read_file(&self, file: File) -> Result<Vec<ArchivedRecord>, StorageError> {
        let name = file.name.to_string();
        let bytes = self.store.get_named(&name).await?;
        let decoded = compute(&name, bytes.len(), move || codec::decode_records(&bytes)).await?;
        let mut found = decoded.map_err(|problem| StorageError::damaged(&name, problem))?;
        check_server(self.server, found.server)
            .map_err(|problem| StorageError::damaged(&name, problem))?;
        let span = (
            found.records[0].lsn,
            found.records[found.records.len() - 1].lsn,
        );
        let is_named = file.name.span() == Some(span);
        if !is_named || (found.channel, found.timeline) != (self.channel, file.name.timeline) {
            let problem = "it has other records than its name says";
            return Err(StorageError::damaged(&name, problem));
        }
        found.records.retain(|record| record.lsn <= file.last);
        Ok(found.records)
    }
}
