//! One manifest version, and the segments that are opened for it.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use holdfast_node_api::placement::{SegmentFilter, Selections};
use holdfast_segment::SealedSegment;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{
    Code, Failure, FieldId, IndexId, Lsn, ManifestVersion, PartitionId, Timestamp,
};

use crate::{outline::Outline, room::Share};

/// How much of a segment is local.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// All files. Reads do not need the bucket.
    Whole,
    /// Reads fetch the ranges that they lack.
    Ranges {
        /// The fields whose values were fetched in advance.
        columns: BTreeSet<FieldId>,
        /// The fields whose indexes are open. Those of scalar fields always are. The Keys file counts as
        /// the index of the stored key of namespaces.
        indexes: BTreeSet<FieldId>,
    },
}

impl Extent {
    pub(crate) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Whole, _) => true,
            (Self::Ranges { .. }, Self::Whole) => false,
            (
                Self::Ranges { columns, indexes },
                Self::Ranges {
                    columns: other_columns,
                    indexes: other_indexes,
                },
            ) => columns.is_superset(other_columns) && indexes.is_superset(other_indexes),
        }
    }

    /// Adds the columns and indexes of `other`, if both extents are `Ranges`.
    pub(crate) fn add_ranges(&mut self, other: &Self) {
        if let (
            Self::Ranges { columns, indexes },
            Self::Ranges {
                columns: other_columns,
                indexes: other_indexes,
            },
        ) = (self, other)
        {
            columns.extend(other_columns);
            indexes.extend(other_indexes);
        }
    }
}

/// Pinned cache space for one build of an index or, with `None`, for a segment's other files.
pub(crate) type FilePin = (Option<(IndexId, u64)>, Arc<Share>);

/// One open segment.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) entry: SegmentEntry,
    /// The manifest version that `entry` is from.
    pub(crate) version: ManifestVersion,
    /// The schema version with which the segment was opened.
    pub(crate) schema_version: i32,
    pub(crate) segment: Arc<SealedSegment>,
    pub(crate) extent: Extent,
    /// The cache space pinned for the segment's files.
    pub(crate) pins: Vec<FilePin>,
}

impl OpenSegment {
    /// Whether this open segment can serve an entry of a view. A whole segment gets new indexes and
    /// fields before a version is served; one that is read by ranges is reopened when they are
    /// needed.
    pub(crate) fn serves(&self, entry: &SegmentEntry, view: &View, extent: &Extent) -> bool {
        let has = |build: u64| self.entry.indexes.iter().any(|i| i.build == build);
        self.extent == Extent::Whole
            || (self.extent.covers(extent)
                && self.schema_version >= view.schema_version
                && (self.version > view.version
                    || entry.indexes.iter().all(|index| has(index.build))))
    }

    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.pins.iter().map(|(_, pin)| pin.bytes()).sum()
    }

    /// Whether the segment has the index files that `entry` lists.
    pub(crate) fn has_indexes_of(&self, entry: &SegmentEntry) -> bool {
        let builds = |entry: &SegmentEntry| -> Vec<(IndexId, u64)> {
            entry.indexes.iter().map(|i| (i.index, i.build)).collect()
        };
        builds(&self.entry) == builds(entry)
    }
}

/// A manifest version.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) version: ManifestVersion,
    /// The manifest, or `None` if the shard has none yet.
    pub(crate) manifest: Option<Arc<Manifest>>,
    /// The schema version with which the view's segments are opened.
    pub(crate) schema_version: i32,
    /// See [`ServedShard::reset`].
    pub(crate) generation: u64,
    pub(crate) selections: Selections,
    /// The outline of each segment, in the order of the manifest's entries.
    pub(crate) outlines: Vec<Arc<Outline>>,
}

impl View {
    /// Creates a view, which takes over what `before` knows about its segments.
    pub(crate) fn new(
        manifest: Option<Arc<Manifest>>,
        schema_version: i32,
        generation: u64,
        before: Option<&Self>,
    ) -> Self {
        let known = before.into_iter().flat_map(|view| {
            view.entries()
                .iter()
                .map(|entry| entry.id)
                .zip(&view.outlines)
        });
        let known: HashMap<_, _> = known.collect();
        let entries = manifest
            .as_ref()
            .map_or(&[][..], |manifest| &manifest.segments);
        let outlines = entries
            .iter()
            .map(|entry| known.get(&entry.id).copied().cloned().unwrap_or_default())
            .collect();
        Self {
            version: manifest.as_ref().map_or(ManifestVersion(0), |m| m.version),
            manifest,
            schema_version,
            generation,
            selections: Selections::default(),
            outlines,
        }
    }

    pub(crate) fn covers(&self) -> Lsn {
        self.manifest.as_ref().map_or(Lsn(0), |m| m.covers_lsn)
    }

    /// Checks that the view has every row that a read at `at` should see.
    ///
    /// # Errors
    /// `SnapshotTooOld`: such rows may have been deleted.
    pub(crate) fn check_read(&self, at: Timestamp) -> Result<(), Failure> {
        let Some(manifest) = self.manifest.as_ref().filter(|m| at < m.oldest_read()) else {
            return Ok(());
        };
        let why = match manifest.truncated.filter(|&ts| at < ts) {
            Some(ts) => format!("rows from before the truncation at {ts} were deleted"),
            None => format!(
                "rows that were changed or deleted between timestamp {at} and {} are gone, so a \
                 read at {at} would miss them. Start the iterator again. To keep such rows for \
                 longer, raise coordinator.dead_rows_retention, or for iterators in use \
                 coordinator.iterator_pause_max and coordinator.iterator_age_max",
                manifest.complete_from
            ),
        };
        let shard = manifest.shard;
        Err(Failure::new(
            Code::SnapshotTooOld,
            format!("snapshot too old[shard={shard}]: {why}"),
        ))
    }

    /// The positions in the manifest of the segments that `share` selects in these partitions.
    /// `partitions` must be sorted.
    pub(crate) fn share(&self, share: &SegmentFilter, partitions: &[PartitionId]) -> Vec<usize> {
        let entries = self.entries();
        let is_wanted = |place: &usize| entries[*place].has_any_of(partitions);
        if share.choices.is_empty() {
            // Named segments differ with each search, so their selection is not cached.
            let named = share.prepare();
            let places = (0..entries.len()).filter(|place| named.contains(entries[*place].id));
            return places.filter(is_wanted).collect();
        }
        let places = self.selections.of(share, entries.iter().map(|e| e.id));
        places.iter().copied().filter(is_wanted).collect()
    }

    pub(crate) fn entries(&self) -> &[SegmentEntry] {
        self.manifest.as_ref().map_or(&[], |m| &m.segments)
    }
}
