//! Gives a stored segment other Deletes and Updates files, so that it shows its rows at some timestamp.

use std::sync::Arc;

use futures::future::OptionFuture;
use holdfast_runtime::CpuPool;
use holdfast_segment::{
    PastDeletes, SegmentFile, StoredDeletes, UpdateStats, Updates, UpdatesFile,
};
use holdfast_storage::{FileEntry, Readers, SegmentEntry, Store, UpdateSummary};
use holdfast_types::{Code, Failure, FileRole, Namespace, Pk, PkList, Timestamp};

use crate::map_any_size;

/// The deletes, updates and truncation that apply to stored segments as of a timestamp.
#[derive(Clone, Debug)]
pub struct ChangesAt {
    /// Keys whose older rows are deleted, each with its timestamp. The segments' files may lack them.
    pub keys: Arc<Vec<(Timestamp, PkList)>>,
    /// Updates that the segments' files may lack.
    pub updates: Arc<Vec<Arc<Updates>>>,
    /// Rows with this or an earlier timestamp are gone.
    pub truncated: Timestamp,
    /// The timestamp to reproduce. Later rows are hidden, and later changes are ignored.
    pub at: Timestamp,
}

/// What the entry of a segment says once it has the files of [`ChangesAt::files_for`].
#[derive(Clone, Debug)]
pub struct EntryChange {
    /// The number of deleted rows.
    pub deleted_rows: u64,
    /// Whether the segment's present Updates file stays.
    keeps_updates: bool,
    /// What the new Updates file has, if there is one.
    updates: Option<UpdateStats>,
}

impl EntryChange {
    /// Gives an entry the `stored` files.
    pub fn apply(&self, entry: &mut SegmentEntry, stored: &[FileEntry]) {
        let object = |role| Some(stored.iter().find(|it| it.role == role)?.object.clone());
        if let Some(deletes) = object(FileRole::Deletes) {
            entry.set_deletes(deletes, self.deleted_rows);
        }
        if !self.keeps_updates {
            entry.set_file(FileRole::Updates, object(FileRole::Updates));
            note_updates(entry, self.updates.as_ref());
        }
    }
}

/// Records in the entry of a segment what its Updates file has.
pub fn note_updates(entry: &mut SegmentEntry, stats: Option<&UpdateStats>) {
    entry.updates = stats.map(|stats| UpdateSummary {
        count: stats.count,
        first: *stats.timestamps.start(),
        last: *stats.timestamps.end(),
    });
    // An updated field may be newer than the segment.
    for field in stats.into_iter().flat_map(|stats| &stats.fields) {
        if !entry.fields.is_empty() && !entry.fields.contains(field) {
            entry.fields.push(*field);
        }
    }
}

impl ChangesAt {
    /// Whether there are neither deletes nor updates.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.updates.is_empty()
    }

    /// Whether a segment has rows that are hidden because they were truncated, or written after
    /// `at`, or updates that are later than `at`.
    #[must_use]
    pub fn cuts(&self, entry: &SegmentEntry) -> bool {
        let last_update = entry.updates.map(|updates| updates.last);
        last_update.max(Some(entry.max_ts)) > Some(self.at) || entry.min_ts <= self.truncated
    }

    /// Builds the files that make a segment show its rows as of `at`. There are none if its present
    /// files already do.
    ///
    /// # Errors
    /// A file is damaged, or the store is unreachable.
    pub async fn files_for(
        &self,
        store: &Store,
        pool: &CpuPool,
        entry: &SegmentEntry,
    ) -> Result<(Vec<SegmentFile>, EntryChange), Failure> {
        let mut files = Vec::new();
        let mut change = EntryChange {
            deleted_rows: entry.deleted_rows,
            keeps_updates: true,
            updates: None,
        };
        if let Some(PastDeletes { file, rows }) = self.deletes_file(store, pool, entry).await? {
            files.push(SegmentFile::new(FileRole::Deletes, file));
            change.deleted_rows = rows;
        }
        let has_later = entry.updates.is_some_and(|own| own.last > self.at);
        if self.updates.is_empty() && !has_later {
            return Ok((files, change));
        }

        let read = |role| verified_file(store, pool, entry, role);
        let keys = read(FileRole::Keys).await?;
        let deletes = match files.first() {
            Some(new) => new.clone(),
            None => read(FileRole::Deletes).await?,
        };
        let own = OptionFuture::from(entry.updates.map(|_| read(FileRole::Updates)));
        let own = own.await.transpose()?;
        let (later, max_ts, at) = (Arc::clone(&self.updates), entry.max_ts, self.at);
        let building = pool.run(move || {
            let stored = StoredDeletes::open(&keys, &deletes)?;
            let new = stored.updates_at(own.as_ref(), &later, max_ts, at)?;
            check_keys_intact(&keys)?;
            let is_same = new.as_ref().map(|it| &it.bytes) == own.as_ref().map(|it| &it.bytes);
            Ok::<_, Failure>((new, is_same))
        });
        let (new, is_same) = building.await??;
        change.keeps_updates = is_same;
        if let Some(UpdatesFile { bytes, stats }) = new.filter(|_| !is_same) {
            files.push(SegmentFile::new(FileRole::Updates, bytes));
            change.updates = Some(stats);
        }
        Ok((files, change))
    }

    /// The new Deletes file of a segment, unless the present one is right. Reads the columns only if
    /// some row may change.
    async fn deletes_file(
        &self,
        store: &Store,
        pool: &CpuPool,
        entry: &SegmentEntry,
    ) -> Result<Option<PastDeletes>, Failure> {
        let keys = verified_file(store, pool, entry, FileRole::Keys).await?;
        let own = verified_file(store, pool, entry, FileRole::Deletes).await?;
        let state = self.clone();
        let is_cut = self.cuts(entry);
        let opened = pool.run(move || {
            let stored = StoredDeletes::open(&keys, &own)?;
            let may_differ = is_cut
                || stored.has_later_than(state.at)
                || state.keys.iter().any(|(_, keys)| stored.has_any(keys));
            Ok::<_, Failure>(may_differ.then_some((stored, state, own)))
        });
        let Some((stored, state, own)) = opened.await?? else {
            return Ok(None);
        };
        let columns = verified_file(store, pool, entry, FileRole::Columns).await?;
        let written = pool.run(move || {
            let new = stored.at(&columns, &state.keys, state.truncated, state.at)?;
            Ok::<_, Failure>((new.file != own.bytes).then_some(new))
        });
        written.await?
    }

    /// Passes `take` the keys of a namespace's rows that a segment shows as of `at`, on the pool.
    ///
    /// # Errors
    /// As [`Self::files_for`].
    pub async fn live_keys<T: Send + 'static>(
        &self,
        store: &Store,
        pool: &CpuPool,
        entry: &SegmentEntry,
        namespace: &Namespace,
        take: impl FnOnce(&mut dyn Iterator<Item = Pk>) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let keys = verified_file(store, pool, entry, FileRole::Keys).await?;
        let mut deletes = verified_file(store, pool, entry, FileRole::Deletes).await?;
        if (self.cuts(entry) || !self.keys.is_empty() || self.at < Timestamp::MAX)
            && let Some(changed) = self.deletes_file(store, pool, entry).await?
        {
            deletes.bytes = changed.file;
        }
        let namespace = namespace.clone();
        let finding = pool.run(move || {
            let stored = StoredDeletes::open(&keys, &deletes)?;
            let taken = take(&mut stored.live_keys(&namespace));
            check_keys_intact(&keys).map(|()| taken)
        });
        finding.await?
    }
}

/// Fails if a page of a Keys file was lost. It reads as zeros, and would hide keys.
fn check_keys_intact(keys: &SegmentFile) -> Result<(), Failure> {
    if holdfast_storage::is_damaged(&keys.bytes) {
        let problem = "a key file could not be read any more while it was in use";
        return Err(Failure::new(Code::Unavailable, problem));
    }
    Ok(())
}

/// Maps one file of a segment, and checks it against the manifest.
///
/// # Errors
/// The file is missing, damaged or unreachable.
pub async fn verified_file(
    store: &Store,
    pool: &CpuPool,
    entry: &SegmentEntry,
    role: FileRole,
) -> Result<SegmentFile, Failure> {
    let missing = || Failure::internal(format!("segment {} has no file {role}", entry.id));
    let object = &entry.file(role).ok_or_else(missing)?.object;
    let bytes = map_any_size(store, object, Readers::Trusting).await?;
    let checked = object.clone();
    let mapped = bytes.clone();
    pool.run(move || checked.check(&mapped)).await??;
    Ok(SegmentFile {
        role,
        name: object.path.to_string(),
        bytes,
    })
}
