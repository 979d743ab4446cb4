//! Combines small files, and deletes what is no longer needed.
//!
//! A pass lists only the oldest folders and the newest ones. It combines only files that are new since
//! the pass before, so a record is put twice at most, and is not kept for the sake of much newer ones.
//!
//! Files that were combined are deleted by the next pass, so that anyone who reads or copies the
//! archive meanwhile finds what it has listed. Two owners may clean up at once: a file is deleted
//! only if nobody needs its records, or a longer file has them.

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_types::Lsn;

use super::{
    Archive, ArchivedRecord, Listing, Writer,
    folders::first_for,
    listing::File,
    names::{Folder, Name},
};
use crate::StorageError;

/// Files of this size are not combined: that would put every byte twice to save few requests.
const SMALL_BYTES: u64 = 1 << 20;
/// Maximum bytes of the files that become one.
const COMBINED_BYTES_MAX: u64 = 4 << 20;
/// Number of flush marks to keep. A copy of the store may lack the manifests for the newest one.
const MARKS_KEPT: usize = 2;
/// Objects that are deleted concurrently.
pub(super) const DELETES: usize = 16;

impl Archive {
    /// Deletes the files whose records are all at or before `unneeded` and covered by a flush mark,
    /// and combines new small files. Returns whether any were combined, in which case the next pass
    /// has their originals to delete.
    ///
    /// # Errors
    /// The object store is unreachable or full. No record that is needed was deleted.
    pub async fn clean_up(&self, unneeded: Lsn) -> Result<bool, StorageError> {
        let Writer {
            combined, swept, ..
        } = self.writer().await?;
        let listing = self.list_both_ends(unneeded, swept).await?;
        let unneeded = unneeded.min(listing.marked());
        stream::iter(self.garbage(&listing, unneeded))
            .map(|name| async move { self.store.delete_named(&name.to_string()).await })
            .buffer_unordered(DELETES)
            .try_collect::<()>()
            .await?;
        let mut has_combined = false;
        for files in groups(listing.files_from(unneeded.max(combined).next())) {
            let Some(folder) = files[0]
                .name
                .folder()
                .filter(|it| it.timeline == self.timeline)
            else {
                continue;
            };
            match self.combine(folder.start, files).await {
                Ok(any) => has_combined |= any,
                Err(error @ (StorageError::Damaged { .. } | StorageError::NotFound { .. })) => {
                    tracing::warn!(%error, "files of the archive can't be combined");
                }
                Err(other) => return Err(other),
            }
        }
        self.remember(|writer| (writer.swept, writer.combined) = (combined, listing.last()));
        Ok(has_combined)
    }

    /// Combines files of the folder that begins at `start`. Returns whether any were combined. They
    /// are grouped again once they are fetched, because a small file may have much when it is
    /// decompressed.
    async fn combine(&self, start: Lsn, files: &[File]) -> Result<bool, StorageError> {
        let mut fetched = Vec::new();
        self.fetch_files(files, &mut fetched).await?;
        let expanded = Vec::from_iter(fetched.iter().map(|it| it.file));
        let groups = groups(&expanded);
        for group in &groups {
            let ends = group[0].last..=group[group.len() - 1].last;
            let mut records: Vec<ArchivedRecord> = Vec::new();
            for file in &fetched {
                if ends.contains(&file.file.last) {
                    let last = records.last().map(|record| record.lsn);
                    let found = self.decode(file.clone()).await?;
                    records.extend(found.into_iter().filter(|it| Some(it.lsn) > last));
                }
            }
            self.put_into(start, records).await?;
        }
        Ok(!groups.is_empty())
    }

    /// Lists the folders with records up to `unneeded`, and those with records after `swept`.
    async fn list_both_ends(&self, unneeded: Lsn, swept: Lsn) -> Result<Listing, StorageError> {
        let overview = self.overview().await?;
        let fork = Listing::new(self.timeline, overview.names.clone()).fork;
        let history = overview.history(self.timeline);
        let new = &history[first_for(&history, swept.next())..];
        let is_old =
            |it: &Folder| it.start <= unneeded || it.timeline < self.timeline && fork <= unneeded;
        let emptied = self.writer().await?.emptied;
        let mut folders = overview.folders;
        folders.retain(|it| it.start >= emptied);
        folders.retain(|it| it.timeline <= self.timeline && (is_old(it) || new.contains(it)));
        let mut names = self.files_in(&folders).await?;
        let used = names.iter().filter_map(|(name, _)| name.folder());
        if let Some(first_used) = used.chain(new.first().copied()).map(|it| it.start).min() {
            self.remove_folders(&folders, first_used.min(unneeded))
                .await;
        }
        names.extend(overview.names);
        Ok(Listing::new(self.timeline, names))
    }

    /// Removes the folders that start before `end`, which are empty. A bucket with a hierarchical
    /// namespace keeps a folder after its last file. If it refuses, later passes skip the folder.
    async fn remove_folders(&self, folders: &[Folder], end: Lsn) {
        for folder in folders.iter().filter(|it| it.start < end) {
            if let Err(error) = self.store.delete_named(&folder.to_string()).await {
                tracing::debug!(%error, "an empty folder of the archive can't be removed");
            }
            self.remember(|writer| writer.emptied = folder.start.next());
        }
    }

    fn garbage(&self, listing: &Listing, unneeded: Lsn) -> Vec<Name> {
        let mut garbage = listing.superseded.clone();
        let old = listing
            .files
            .iter()
            .chain(&listing.filtered)
            .filter(|file| file.last <= unneeded);
        garbage.extend(old.map(|file| file.name));
        let old = listing.marks.iter().rev().skip(MARKS_KEPT);
        garbage.extend(old.map(|(_, name)| *name));
        // The forks of earlier timelines are needed to find their files and marks, so they stay as
        // long as those do.
        let mut marks = listing.marks.iter();
        if listing.fork <= unneeded && marks.any(|(_, name)| name.timeline == self.timeline) {
            garbage.extend(&listing.earlier);
        }
        garbage
    }
}

/// The files to combine: small ones of one folder, without a gap between them.
fn groups(files: &[File]) -> Vec<&[File]> {
    let is_joined = |one: &File, next: &File| {
        one.size.max(next.size) < SMALL_BYTES
            && next.first <= one.last.next()
            && one.name.folder() == next.name.folder()
    };
    let mut groups = Vec::new();
    for mut rest in files.chunk_by(is_joined) {
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|file| {
                bytes += file.size;
                bytes <= COMBINED_BYTES_MAX
            });
            let (group, later) = rest.split_at(fitting.count().max(1));
            groups.push(without_larger(group));
            rest = later;
        }
    }
    groups.retain(|group| group.len() > 1);
    groups
}

/// Skips leading files while one is larger than all later ones combined. So a record is rewritten
/// only if that roughly doubles the size of its file.
fn without_larger(mut files: &[File]) -> &[File] {
    let mut bytes: u64 = files.iter().map(|file| file.size).sum();
    while let [first, rest @ ..] = files
        && first.size > bytes - first.size
    {
        files = rest;
        bytes -= first.size;
    }
    files
}
