//! Opens the segment of a manifest entry without downloading all of it.

use std::sync::Arc;

use futures::future::{try_join_all, try_join3};
use holdfast_index::RangedFile;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_segment::{Heads, IndexBuild, RangedFiles, RangedIndex, SealedSegment, SegmentStats};
use holdfast_storage::{FileEntry, IndexEntry, ObjectInfo, SegmentEntry, Store};
use holdfast_types::{Code, CollectionSchema, Failure, FieldId, FileRole, Metric};

use super::{BucketFile, in_rounds};
use crate::{build_of_file, index_files, open::map_file, open_segment};

/// Splits a segment's files into those that are fetched whole and those that are read by ranges.
#[derive(Default)]
struct Division<'a> {
    whole_files: Vec<&'a FileEntry>,
    whole_indexes: Vec<&'a IndexEntry>,
    columns: Option<&'a ObjectInfo>,
    vectors: Vec<(FieldId, &'a ObjectInfo)>,
    ivf: Vec<(&'a IndexEntry, Metric)>,
}

impl<'a> Division<'a> {
    fn of(
        entry: &'a SegmentEntry,
        meta: &CollectionMeta,
        fields: Option<&[FieldId]>,
    ) -> Result<Self, Failure> {
        let is_wanted = |field: FieldId| fields.is_none_or(|fields| fields.contains(&field));
        // Reads of single namespaces find their rows by the Namespaces file, and read only those.
        let is_sliced =
            entry.file(FileRole::Namespaces).is_some() && !is_wanted(meta.schema.primary().id);
        let mut division = Self::default();
        for index in entry.indexes.iter().filter(|index| is_wanted(index.field)) {
            match build_of_file(index, meta)? {
                Some(IndexBuild::Ivf { metric, .. }) => division.ivf.push((index, metric)),
                Some(_) => division.whole_indexes.push(index),
                None => {}
            }
        }
        for file in &entry.files {
            match file.role {
                FileRole::Keys if is_sliced => {}
                FileRole::Namespaces if !is_sliced => {}
                FileRole::Centroids => {}
                FileRole::Keys | FileRole::Namespaces | FileRole::Deletes | FileRole::Updates => {
                    division.whole_files.push(file);
                }
                FileRole::Columns => division.columns = Some(&file.object),
                FileRole::Vector(id) => {
                    let Some(field) = meta.schema.field_by_id(id) else {
                        continue;
                    };
                    // Graphs and inverted lists read vectors one by one, as they find them.
                    let is_walked = division.whole_indexes.iter().any(|i| i.field == id);
                    let is_dense = field.data_type.element_or_self().is_dense_vector();
                    if is_walked || (is_wanted(id) && !is_dense && !is_sliced) {
                        division.whole_files.push(file);
                    } else {
                        division.vectors.push((id, &file.object));
                    }
                }
            }
        }
        Ok(division)
    }

    /// Returns the files that are read by ranges, both by role and as a flat list. `None` if the
    /// store does not support reading by ranges.
    fn ranged(&self, store: &Store) -> Option<(RangedFiles, Vec<Arc<BucketFile>>)> {
        let mut all = Vec::new();
        let mut open = |object: &ObjectInfo| {
            let file = Arc::new(BucketFile(store.ranged(object)?));
            all.push(Arc::clone(&file));
            Some(file as Arc<dyn RangedFile>)
        };
        let mut files = RangedFiles {
            columns: open(self.columns?)?,
            vectors: Vec::new(),
            indexes: Vec::new(),
        };
        for &(field, object) in &self.vectors {
            files.vectors.push((field, open(object)?));
        }
        for &(entry, metric) in &self.ivf {
            files.indexes.push(RangedIndex {
                index: entry.index,
                field: entry.field,
                metric,
                file: open(&entry.object)?,
            });
        }
        Some((files, all))
    }
}

/// The size of the files that [`open_by_ranges`] fetches whole. They stay in the cache while the
/// segment is open.
#[must_use]
pub fn whole_file_bytes(
    entry: &SegmentEntry,
    meta: &CollectionMeta,
    fields: Option<&[FieldId]>,
) -> u64 {
    let Ok(division) = Division::of(entry, meta, fields) else {
        return entry.objects().map(|object| object.size).sum();
    };
    let files = division.whole_files.iter().map(|file| file.object.size);
    let indexes = division.whole_indexes.iter().map(|index| index.object.size);
    files.chain(indexes).sum()
}

/// Like [`open_segment`], with the indexes of these fields (`None`: of all). Scalar columns, IVF
/// indexes, and vectors that no other index covers are left in the bucket: reads fetch the blocks that
/// they need. The files of a local folder are all mapped. Unless `fields` has the primary key, a
/// segment that namespaces share can only be read [by namespace](crate::in_namespace).
///
/// # Errors
/// A file is missing, damaged or unreachable, or the cache is full.
pub async fn open_by_ranges(
    store: &Store,
    pool: &CpuPool,
    entry: &SegmentEntry,
    meta: &CollectionMeta,
    fields: Option<&[FieldId]>,
) -> Result<Arc<SealedSegment>, Failure> {
    let division = Division::of(entry, meta, fields)?;
    let mut whole = SegmentEntry {
        indexes: division.whole_indexes.iter().copied().cloned().collect(),
        ..entry.clone()
    };
    let Some((ranged, objects)) = division.ranged(store) else {
        let ivf = division.ivf.iter().map(|(index, _)| *index);
        whole.indexes.extend(ivf.cloned());
        let indexes = index_files(store, &whole, meta).await?;
        return Box::pin(open_segment(store, pool, entry, meta, indexes)).await;
    };
    let mut files = Vec::new();
    for file in division.whole_files {
        files.push(map_file(store, file, meta));
    }
    let rows = usize::try_from(entry.rows).unwrap_or(usize::MAX);
    let schema = Arc::clone(&meta.schema);
    // The cache has checked the hashes of the whole files.
    let fetched = try_join3(
        Box::pin(read_heads(pool, ranged, objects, &meta.schema, rows)),
        try_join_all(files),
        Box::pin(index_files(store, &whole, meta)),
    );
    let (heads, files, indexes) = fetched.await?;
    let (indexes, _) = indexes.into_parts();
    let bounds = store.bounds(entry).await?;
    let stats = SegmentStats {
        rows: entry.rows,
        bytes: entry.bytes,
        saved_bytes: entry.saved_bytes.clone(),
        min_ts: entry.min_ts,
        max_ts: entry.max_ts,
        pk_min: bounds.pk_min.clone(),
        pk_max: bounds.pk_max.clone(),
        deleted_rows: entry.deleted_rows,
        times: Vec::new(),
        updates: None,
    };
    let id = entry.id;
    let partition = entry.partition;
    let open = move || {
        SealedSegment::open_by_ranges(id, partition, schema, files, indexes, (heads, stats))
    };
    Ok(Arc::new(pool.run(open).await??))
}

/// Reads the headers and footers of the files that are read by ranges. If they fail verification,
/// they are dropped from the cache and fetched once more.
async fn read_heads(
    pool: &CpuPool,
    files: RangedFiles,
    objects: Vec<Arc<BucketFile>>,
    schema: &Arc<CollectionSchema>,
    rows: usize,
) -> Result<Heads, Failure> {
    let mut is_first = true;
    loop {
        let files = files.clone();
        let schema = Arc::clone(schema);
        let heads = in_rounds(pool, Vec::new(), move |_| files.heads(&schema, rows)).await;
        if !heads.as_ref().is_err_and(|e| e.code == Code::Corrupt) {
            return heads;
        }
        for object in &objects {
            object.0.forget_unverified();
        }
        if !std::mem::take(&mut is_first) {
            return heads;
        }
    }
}
