//! Writes rows as the files of a sealed segment.

mod columns_file;
mod vector_file;

use std::collections::BTreeMap;

use arrow_array::{ArrayRef, RecordBatch};
use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{
    CollectionSchema, FieldId, FileRole, FunctionKind, PartitionId, PkList, Timestamp,
};

use self::{columns_file::Scalars, vector_file::vector_file};
use crate::{
    Compression, SegmentError, SegmentFile, SegmentFiles, SegmentStats, UpdatesFile,
    compression::CompressedColumns,
    fields, file,
    scratch::Scratch,
    sealed::SPARSE_INDEX_ROWS_MIN,
    updates::{FileBuilder, Folding},
    vectors::VectorColumn,
};

/// Maximum rows of a record batch in the Columns file.
pub(crate) const BATCH_ROWS: usize = 65_536;
/// Name of the column of a Vector file that has the row numbers. Only present if some rows have no
/// vector.
pub(crate) const ROW_COLUMN: &str = "$row";

/// A segment whose rows are written to a new one.
pub(crate) struct Source {
    /// Batches of scalar columns, each with the number of its first row.
    pub(crate) batches: Vec<(usize, RecordBatch)>,
    /// The columns of the batches that are compressed.
    pub(crate) compressed: CompressedColumns,
    /// For each vector field in schema order: its columns, each with the number of its first row.
    pub(crate) vectors: Vec<Vec<(usize, VectorColumn)>>,
    /// The updates of the rows, which `batches` lack.
    pub(crate) folding: Folding,
}

/// Which files of a new segment are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    /// Every file of the segment.
    All,
    /// All but the Vector files, for a segment that takes those of its only source.
    WithoutVectors,
}

/// A row that is written to the new segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceRow {
    pub(crate) source: u32,
    pub(crate) row: u32,
    /// Timestamp of the row's earliest delete.
    pub(crate) deleted: Option<Timestamp>,
}

/// An Arrow file of a new segment.
struct Written {
    bytes: Bytes,
    /// The bytes that compression has saved. `None` if no column is compressed.
    saved_bytes: Option<u64>,
}

/// Counts the live rows of each partition.
pub(crate) fn live_rows<'r>(
    rows: impl Iterator<Item = (PartitionId, &'r SourceRow)>,
) -> BTreeMap<PartitionId, u64> {
    let mut live = BTreeMap::new();
    for (partition, row) in rows {
        *live.entry(partition).or_default() += u64::from(row.deleted.is_none());
    }
    live
}

/// Writes the rows `source_rows`, which must be sorted by key, then timestamp. With `scratch`, columns
/// and vectors pass through memory in pieces.
pub(crate) fn write(
    scratch: Option<Scratch<'_>>,
    schema: &CollectionSchema,
    (sources, source_rows): (&[Source], &[SourceRow]),
    wanted: Files,
    compression: Compression,
    cancel: &Cancel,
) -> Result<SegmentFiles, SegmentError> {
    if source_rows.is_empty() {
        return Ok(SegmentFiles {
            files: Vec::new(),
            stats: None,
        });
    }
    u32::try_from(source_rows.len())
        .map_err(|_| SegmentError::Unsupported("a segment cannot have 2^32 rows".to_owned()))?;
    let scalars = Scalars::new(schema, sources, source_rows)?;
    let (keys, min_ts, max_ts) = scalars.keys_and_ts_range(schema)?;
    let namespaces = match &keys {
        PkList::Str(keys) if schema.has_namespaces() => file::namespaces::write(keys),
        _ => None,
    };
    // Terms stay plain in a segment whose searches scan them, and never use an index.
    let packs_terms = match compression {
        Compression::Off => false,
        Compression::Auto => namespaces.is_none() && source_rows.len() >= SPARSE_INDEX_ROWS_MIN,
        Compression::Always => true,
    };
    let mut files = Vec::new();
    let mut saved_bytes = Vec::new();
    let mut add = |role, written: Written| {
        files.push(SegmentFile::new(role, written.bytes));
        saved_bytes.extend(written.saved_bytes.map(|bytes| (role, bytes)));
    };
    add(
        FileRole::Columns,
        scalars.file(scratch, schema, compression, cancel)?,
    );
    let vectors = schema.vectors().filter(|_| wanted == Files::All);
    for (place, field) in vectors.enumerate() {
        cancel.check()?;
        let packs = packs_terms && is_output_of_bm25(schema, field.id);
        let written = vector_file(scratch, (field, place), sources, source_rows, packs, cancel)?;
        add(FileRole::Vector(field.id), written);
    }
    let times = scalars.time_deciles(schema)?;
    let deletes: Vec<(u32, Timestamp)> = (0_u32..)
        .zip(source_rows)
        .filter_map(|(row, source_row)| Some((row, source_row.deleted?)))
        .collect();
    for (role, bytes) in [
        (FileRole::Keys, file::keys::write(&keys)?),
        (FileRole::Deletes, file::deletes::write(&deletes)),
    ] {
        files.push(SegmentFile::new(role, bytes));
    }
    files.extend(namespaces.map(|bytes| SegmentFile::new(FileRole::Namespaces, bytes)));
    let updates = updates_file(schema, sources, source_rows)?.map(|file| {
        files.push(SegmentFile::new(FileRole::Updates, file.bytes));
        file.stats
    });
    let stats = SegmentStats {
        updates,
        rows: source_rows.len() as u64,
        bytes: files.iter().map(|f| f.bytes.len() as u64).sum(),
        saved_bytes,
        min_ts,
        max_ts,
        pk_min: keys.get(0),
        pk_max: keys.get(keys.len() - 1),
        deleted_rows: deletes.len() as u64,
        times,
    };
    Ok(SegmentFiles {
        files,
        stats: Some(stats),
    })
}

/// The Updates file with the updates of these rows that are not folded, if there are any.
fn updates_file(
    schema: &CollectionSchema,
    sources: &[Source],
    source_rows: &[SourceRow],
) -> Result<Option<UpdatesFile>, SegmentError> {
    let mut new_rows: Vec<Vec<Option<u32>>> = vec![Vec::new(); sources.len()];
    for (new, SourceRow { source, row, .. }) in (0..).zip(source_rows) {
        if !sources[*source as usize].folding.updates.is_empty() {
            let own = &mut new_rows[*source as usize];
            own.resize(own.len().max(*row as usize + 1), None);
            own[*row as usize] = Some(new);
        }
    }
    let mut file = FileBuilder::default();
    for (source, new_rows) in sources.iter().zip(new_rows) {
        source
            .folding
            .keep(&mut file, schema, |row| *new_rows.get(row as usize)?)?;
    }
    file.finish()
}

fn is_output_of_bm25(schema: &CollectionSchema, field: FieldId) -> bool {
    let mut functions = schema.local_functions();
    functions.any(|it| it.kind == FunctionKind::Bm25 && it.output == field)
}

/// The parts of a scalar field's column in all batches of all sources, as they are stored.
pub(crate) fn column_parts(
    schema: &CollectionSchema,
    sources: &[Source],
    field: FieldId,
) -> Result<Vec<ArrayRef>, SegmentError> {
    let batches = sources.iter().flat_map(|source| &source.batches);
    let parts = batches.map(|(_, batch)| fields::column(batch, schema, field));
    parts.collect()
}

/// For each row, the number of its part among [`column_parts`], and its position there.
pub(crate) fn addresses(sources: &[Source], source_rows: &[SourceRow]) -> Vec<(usize, usize)> {
    let firsts: Vec<usize> = sources
        .iter()
        .scan(0, |next, source| {
            let first = *next;
            *next += source.batches.len();
            Some(first)
        })
        .collect();
    source_rows
        .iter()
        .map(|source_row| {
            let batches = &sources[source_row.source as usize].batches;
            let at = source_row.row as usize;
            let batch = batches.partition_point(|(base, _)| *base <= at) - 1;
            (
                firsts[source_row.source as usize] + batch,
                at - batches[batch].0,
            )
        })
        .collect()
}
