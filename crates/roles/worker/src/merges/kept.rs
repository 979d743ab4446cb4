//! What a new segment takes over from its only source, if only updates make them differ.

use holdfast_meta::CollectionMeta;
use holdfast_segment::Merge;
use holdfast_storage::{FileEntry, IndexEntry, SegmentEntry};
use holdfast_types::FileRole;

use crate::memory;

/// The objects of a source that fit the new segment as they are.
#[derive(Clone, Debug, Default)]
pub(super) struct Kept {
    pub(super) files: Vec<FileEntry>,
    pub(super) saved_bytes: Vec<(FileRole, u64)>,
    pub(super) indexes: Vec<IndexEntry>,
}

impl Kept {
    /// The vectors, and the indexes of the fields without updates. `None` if the merge changes more
    /// than the values of rows.
    pub(super) fn of(
        meta: &CollectionMeta,
        sources: &[SegmentEntry],
        rows: &Merge,
    ) -> Option<Self> {
        let ([source], updated) = (sources, rows.only_changes()?) else {
            return None;
        };
        if memory::of_missing_outputs(&meta.schema, source) > 0 {
            return None;
        }
        let is_kept = |role: FileRole| match role {
            FileRole::Vector(field) => meta.schema.field_by_id(field).is_some(),
            role => role == FileRole::Centroids,
        };
        let files = source.files.iter().filter(|file| is_kept(file.role));
        let saved_bytes = source.saved_bytes.iter().filter(|(role, _)| is_kept(*role));
        let indexes = source.indexes.iter().filter(|index| {
            meta.segment_index(index.index).is_some() && !updated.contains(&index.field)
        });
        Some(Self {
            files: files.cloned().collect(),
            saved_bytes: saved_bytes.copied().collect(),
            indexes: indexes.cloned().collect(),
        })
    }

    /// The size of all kept objects.
    pub(super) fn bytes(&self) -> u64 {
        let files = self.files.iter().map(|file| file.object.size);
        files
            .chain(self.indexes.iter().map(|index| index.object.size))
            .sum()
    }
}
