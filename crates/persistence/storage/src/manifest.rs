//! What makes up one version of a shard.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{
    CollectionId, Epoch, FieldId, FileRole, IndexId, Lsn, ManifestVersion, PartitionId, Sector,
    SegmentId, ShardId, Timestamp,
};

use crate::{ObjectInfo, ObjectPath, parked::ParkedEntry, paths};

mod bounds;
mod check;
#[cfg(test)]
pub(crate) mod sample;

pub use bounds::{Bounds, StoredBounds};

/// One version of one shard: complete, and never changed once written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The shard.
    pub shard: ShardId,
    /// Counts from 1 without gaps, per shard.
    pub version: ManifestVersion,
    /// Epoch of the writer that committed this version.
    pub epoch: Epoch,
    /// Every log record up to this position is in the segments and delete logs below.
    pub covers_lsn: Lsn,
    /// Timestamp of the record at `covers_lsn`.
    pub covers_ts: Timestamp,
    /// The segments. Ids are unique.
    pub segments: Vec<SegmentEntry>,
    /// Deletes and updates of rows in earlier segments, in log order.
    pub delete_logs: Vec<DeleteLogEntry>,
    /// Records after `covers_lsn` that the log may not have any more, in log order.
    pub parked: Vec<ParkedEntry>,
    /// Rows with this or an earlier timestamp are gone.
    pub truncated: Option<Timestamp>,
    /// Reads at this or a later timestamp find every row that they should. At an earlier one, rows
    /// that were changed or deleted since may be missing, because merges have dropped them.
    pub complete_from: Timestamp,
    /// When the manifest was written.
    pub created: Timestamp,
    /// The version that this one replaced. `None` in the first.
    pub previous: Option<Previous>,
}

/// The object of the preceding manifest, which exists as long as that version is retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Previous {
    /// The preceding manifest's version.
    pub version: ManifestVersion,
    /// The preceding manifest's object.
    pub object: ObjectInfo,
}

/// One flushed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    /// The segment.
    pub id: SegmentId,
    /// The segment's partition, or one of its partitions if it is mixed.
    pub partition: PartitionId,
    /// For a segment with rows of several partitions of a partition key: the partitions in
    /// ascending order, each with its number of live rows when the segment was written. Otherwise
    /// empty.
    pub mixed: Vec<(PartitionId, u64)>,
    /// Number of rows, including deleted ones.
    pub rows: u64,
    /// Bytes of all files, without indexes.
    pub bytes: u64,
    /// The files that have compressed columns, in the order of `files`, each with the bytes that
    /// this saves.
    pub saved_bytes: Vec<(FileRole, u64)>,
    /// Smallest timestamp of a row.
    pub min_ts: Timestamp,
    /// Largest timestamp of a row.
    pub max_ts: Timestamp,
    /// The ranges of the segment's primary keys and `Timestamptz` values.
    pub bounds: StoredBounds,
    /// Every delete and update up to this position is in the segment's own files.
    pub deletes_lsn: Lsn,
    /// Number of rows deleted at `deletes_lsn`.
    pub deleted_rows: u64,
    /// The fields whose values the files have. Empty if that is not known.
    pub fields: Vec<FieldId>,
    /// The files. A segment that was rewritten only for its updates keeps the vectors and most indexes
    /// under its former id.
    pub files: Vec<FileEntry>,
    /// The indexes built so far.
    pub indexes: Vec<IndexEntry>,
    /// 0 after a flush; each merge adds one.
    pub level: u32,
    /// Identifies the merge that split rows into segments by the clustering key, by namespace or
    /// by vector. All of
    /// these segments have the id of the first one here.
    pub clustering_run: Option<SegmentId>,
    /// The sector into which a merge has placed the rows by their vectors or namespaces.
    pub sector: Sector,
    /// No dead row of the segment was deleted before this. `None` if it has none, or that is not known.
    pub first_delete: Option<Timestamp>,
    /// What the segment's Updates file has, if there is one.
    pub updates: Option<UpdateSummary>,
    /// When the segment was written.
    pub created: Timestamp,
    /// Set if a merge has moved the segment's live rows away: the timestamp at which the last of
    /// its dead rows was deleted. Only reads before it need the segment. The files may still be
    /// named after the segment's former id.
    pub retired_at: Option<Timestamp>,
}

/// How many values some updates change, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdateSummary {
    /// The number of values.
    pub count: u64,
    /// The timestamp of the first update.
    pub first: Timestamp,
    /// The timestamp of the last update.
    pub last: Timestamp,
}

/// One file of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// What the file contains.
    pub role: FileRole,
    /// The file's object.
    pub object: ObjectInfo,
}

/// One index of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The index definition.
    pub index: IndexId,
    /// The indexed field.
    pub field: FieldId,
    /// The label of the index file's kind, for `IndexMeta::kind_of_file`.
    pub kind: String,
    /// The id of the build that produced the file. Unique in the cluster.
    pub build: u64,
    /// The index file's object.
    pub object: ObjectInfo,
}

/// One delete log: the deletes and updates of a range of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteLogEntry {
    /// The delete log's object. The format is in [`crate::delete_log`].
    pub object: ObjectInfo,
    /// First log position covered.
    pub first_lsn: Lsn,
    /// Last log position covered.
    pub last_lsn: Lsn,
    /// Smallest timestamp of a delete or an update.
    pub min_ts: Timestamp,
    /// Largest timestamp of a delete or an update.
    pub max_ts: Timestamp,
    /// Number of deletes.
    pub count: u64,
    /// Number of updated values.
    pub updates: u64,
}

impl Manifest {
    /// Builds a standalone manifest, outside the shard's chain of versions, whose `segments`
    /// contain exactly the rows at `at`. Returns `None` if there are no segments.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn exported(
        shard: ShardId,
        segments: Vec<SegmentEntry>,
        covers_lsn: Lsn,
        at: Timestamp,
        created: Timestamp,
    ) -> Result<Option<Self>, String> {
        if segments.is_empty() {
            return Ok(None);
        }
        let manifest = Self {
            shard,
            version: ManifestVersion(1),
            epoch: Epoch(0),
            covers_lsn,
            covers_ts: at,
            segments,
            delete_logs: Vec::new(),
            parked: Vec::new(),
            truncated: None,
            complete_from: at,
            created,
            previous: None,
        };
        manifest.check()?;
        Ok(Some(manifest))
    }

    /// The objects that this version names: files, indexes, delete logs and parked records, but not
    /// the manifest itself.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectInfo> {
        self.segments
            .iter()
            .flat_map(SegmentEntry::objects)
            .chain(self.delete_logs.iter().map(|d| &d.object))
            .chain(self.parked.iter().flat_map(ParkedEntry::objects))
    }

    /// The position up to which the manifest replaces the log: all records are flushed or parked.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        self.parked.last().map_or(self.covers_lsn, |it| it.last_lsn)
    }

    /// The paths of [`Self::objects`].
    pub fn paths(&self) -> impl Iterator<Item = &ObjectPath> {
        self.objects().map(|o| &o.path)
    }

    /// The other collections whose files the manifest names. Only a branch has any, until merges
    /// have replaced the segments that it began with.
    #[must_use]
    pub fn ancestors(&self) -> BTreeSet<CollectionId> {
        let objects = self.segments.iter().flat_map(SegmentEntry::objects);
        let owners = objects.map(|object| object.path.name().collection());
        owners.filter(|id| *id != self.shard.collection).collect()
    }

    /// The earliest timestamp that a read of this version can have. For an earlier one, rows may be
    /// missing.
    #[must_use]
    pub fn oldest_read(&self) -> Timestamp {
        self.truncated.unwrap_or_default().max(self.complete_from)
    }

    /// Whether a segment has rows of several partitions.
    #[must_use]
    pub fn has_mixed_segments(&self) -> bool {
        self.segments.iter().any(SegmentEntry::is_mixed)
    }

    /// Whether the manifest has a retired segment, or an index file of another kind than the index
    /// was created with.
    #[must_use]
    pub fn has_replacements(&self) -> bool {
        self.segments.iter().any(|segment| {
            segment.retired_at.is_some() || segment.indexes.iter().any(|it| it.kind.contains('('))
        })
    }

    /// Whether a segment has namespaces, or was placed by its vectors.
    #[must_use]
    pub fn has_placed_segments(&self) -> bool {
        self.segments.iter().any(|segment| {
            segment.sector != Sector::ROOT
                || segment.file(FileRole::Namespaces).is_some()
                || segment.file(FileRole::Centroids).is_some()
        })
    }

    /// Whether a segment has compressed columns.
    #[must_use]
    pub fn has_compressed_files(&self) -> bool {
        self.segments.iter().any(|it| !it.saved_bytes.is_empty())
    }

    /// Whether a segment or a delete log has updates.
    #[must_use]
    pub fn has_updates(&self) -> bool {
        self.segments.iter().any(|it| it.updates.is_some())
            || self.delete_logs.iter().any(|it| it.updates > 0)
    }

    /// Whether the manifest names an encrypted object.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.objects().any(|object| object.encryption.is_some())
    }

    /// The segments that are not retired.
    pub fn active_segments(&self) -> impl Iterator<Item = &SegmentEntry> {
        self.segments.iter().filter(|it| it.retired_at.is_none())
    }

    /// The segment with this id.
    #[must_use]
    pub fn segment(&self, id: SegmentId) -> Option<&SegmentEntry> {
        self.segments.iter().find(|s| s.id == id)
    }
}

impl SegmentEntry {
    /// Number of rows that were not deleted at `deletes_lsn`. Without any, only reads of the past
    /// see the segment.
    #[must_use]
    pub fn live_rows(&self) -> u64 {
        self.rows.saturating_sub(self.deleted_rows)
    }

    /// Whether the files may have values of one of `fields`, which must be sorted ascending.
    #[must_use]
    pub fn may_have_any(&self, fields: &[FieldId]) -> bool {
        if self.fields.is_empty() {
            return !fields.is_empty();
        }
        (self.fields.iter()).any(|id| fields.binary_search(id).is_ok())
    }

    /// The segment's file with this role.
    #[must_use]
    pub fn file(&self, role: FileRole) -> Option<&FileEntry> {
        self.files.iter().find(|file| file.role == role)
    }

    /// The bytes that all files would take without compression. Merges and index builds are planned
    /// by this size, because it is what they hold in memory.
    #[must_use]
    pub fn uncompressed_bytes(&self) -> u64 {
        let saved = self.saved_bytes.iter().map(|(_, bytes)| *bytes);
        saved.fold(self.bytes, u64::saturating_add)
    }

    /// Like [`Self::uncompressed_bytes`], for the file with this role. 0 if there is none.
    #[must_use]
    pub fn uncompressed_file_bytes(&self, role: FileRole) -> u64 {
        let files = self.files.iter().filter(|file| file.role == role);
        let sizes = files.map(|file| file.object.size);
        sizes.fold(self.bytes_saved_in(role), u64::saturating_add)
    }

    /// The bytes that compression saves in the file with this role.
    #[must_use]
    pub fn bytes_saved_in(&self, role: FileRole) -> u64 {
        let saved = self.saved_bytes.iter().filter(|(of, _)| *of == role);
        saved.map(|(_, bytes)| *bytes).fold(0, u64::saturating_add)
    }

    /// Whether the segment has rows of several partitions.
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        !self.mixed.is_empty()
    }

    /// Whether the segment has live or deleted rows of any of `partitions`, which must be sorted
    /// ascending.
    #[must_use]
    pub fn has_any_of(&self, partitions: &[PartitionId]) -> bool {
        let has = |id: &PartitionId| self.mixed.binary_search_by_key(id, |(id, _)| *id).is_ok();
        if self.is_mixed() {
            partitions.iter().any(has)
        } else {
            partitions.binary_search(&self.partition).is_ok()
        }
    }

    /// The segment's lowest and highest partition ids.
    #[must_use]
    pub fn partition_span(&self) -> (PartitionId, PartitionId) {
        match self.mixed[..] {
            [(first, _), .., (last, _)] => (first, last),
            _ => (self.partition, self.partition),
        }
    }

    /// Divides an amount, such as the segment's size, among its partitions in proportion to their
    /// rows.
    pub fn by_partition(&self, whole: u64) -> impl Iterator<Item = (PartitionId, u64)> {
        let rows: u64 = self.mixed.iter().map(|(_, rows)| rows).sum();
        let mixed = if rows > 0 { &self.mixed[..] } else { &[] };
        let mut left = (whole, rows);
        let parts = mixed.iter().map(move |&(partition, rows)| {
            let part = u128::from(left.0) * u128::from(rows) / u128::from(left.1.max(1));
            left = (left.0 - part as u64, left.1 - rows);
            (partition, part as u64)
        });
        parts.chain((rows == 0).then_some((self.partition, whole)))
    }

    /// Sets the segment's partitions and their live row counts. If `rows` is empty, keeps its
    /// `partition`.
    #[must_use]
    pub fn in_partitions(mut self, rows: BTreeMap<PartitionId, u64>) -> Self {
        self.partition = rows.keys().next().map_or(self.partition, |first| *first);
        self.mixed = match rows.len() {
            0 | 1 => Vec::new(),
            _ => rows.into_iter().collect(),
        };
        self
    }

    /// Whether the segment was retired by `at`, so that a read at that timestamp can skip it.
    #[must_use]
    pub fn is_retired_by(&self, at: Timestamp) -> bool {
        self.retired_at.is_some_and(|retired| retired <= at)
    }

    /// Replaces the segment's Deletes file by `object`, which marks `deleted_rows` rows. The first
    /// delete is unknown afterwards.
    pub fn set_deletes(&mut self, object: ObjectInfo, deleted_rows: u64) {
        self.set_file(FileRole::Deletes, Some(object));
        self.deleted_rows = deleted_rows;
        self.first_delete = None;
    }

    /// Adds, replaces or removes the file with this role.
    pub fn set_file(&mut self, role: FileRole, object: Option<ObjectInfo>) {
        self.files.retain(|file| file.role != role);
        self.files
            .extend(object.map(|object| FileEntry { role, object }));
        self.bytes = self.files.iter().map(|file| file.object.size).sum();
    }

    /// Returns the segment's objects, each with the path that a copy of it gets in `shard` under
    /// the entry's current ids.
    pub fn copy_names(&mut self, shard: ShardId) -> Vec<(&mut ObjectInfo, ObjectPath)> {
        let id = self.id;
        let files = self.files.iter_mut().map(|file| {
            (
                &mut file.object,
                paths::segment_file(shard, id, Epoch(0), 0, file.role),
            )
        });
        let indexes = self.indexes.iter_mut().map(|it| {
            (
                &mut it.object,
                paths::index_file(shard, id, it.index, it.build),
            )
        });
        files.chain(indexes).collect()
    }

    /// The objects of the segment: its files, then its indexes.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectInfo> {
        let files = self.files.iter().map(|f| &f.object);
        files.chain(self.indexes.iter().map(|i| &i.object))
    }
}
