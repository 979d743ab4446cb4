//! Opens a segment: verifies its files and checks that they belong together.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{Array, RecordBatch, UInt32Array};
use arrow_schema::DataType as Arrow;
use holdfast_types::{
    CollectionSchema, DataType, FieldId, FieldSchema, FileRole, PartitionId, SegmentId, Timestamp,
    columns,
};
use parking_lot::RwLock;

use super::{
    Core, Deletes, Heads, OpenIndex, SealedSegment,
    scalars::{ScalarChunk, Scalars},
};
use crate::{
    DamagedSegment, IndexFile, SegmentFile, SegmentStats,
    compression::{CompressedColumns, terms},
    fields::ReadSchema,
    file::{
        self,
        arrow::{ArrowFile, Checksums},
        blocks::damaged,
        keys::Keys,
        namespaces::Namespaces,
    },
    filter::dictionary::Dictionaries,
    sparse_column, table,
    terms::TermCache,
    updates::UpdatedRows,
    vectors::VectorColumn,
    write::{BATCH_ROWS, ROW_COLUMN},
};

impl SealedSegment {
    /// Opens a segment. `files` must be all of its files. Every byte is verified before it is used.
    /// Columns share the memory of the files.
    ///
    /// `schema` may be newer than the files. Fields that they lack have their default value, or
    /// null.
    ///
    /// # Errors
    /// [`DamagedSegment`] if a file is damaged, truncated or missing, or if files or indexes do not
    /// belong together. It has the name of the file and the offset of the problem.
    pub fn open(
        id: SegmentId,
        partition: PartitionId,
        schema: Arc<CollectionSchema>,
        files: Vec<SegmentFile>,
        indexes: Vec<IndexFile>,
    ) -> Result<Self, DamagedSegment> {
        Self::open_with(
            id,
            partition,
            schema,
            files,
            indexes,
            None,
            Checksums::Verify,
        )
    }

    /// Like [`Self::open`], for files whose hashes the caller has verified. Skips the block
    /// checksums of columns and vectors.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_hashed(
        id: SegmentId,
        partition: PartitionId,
        schema: Arc<CollectionSchema>,
        files: Vec<SegmentFile>,
        indexes: Vec<IndexFile>,
    ) -> Result<Self, DamagedSegment> {
        Self::open_with(id, partition, schema, files, indexes, None, Checksums::Skip)
    }

    /// Like [`Self::open`], for a segment of which some files are read by ranges. `files` and
    /// `indexes` are the files that are loaded whole. `stats` must match the segment's files; that
    /// is not checked.
    ///
    /// A segment that is read by ranges can't be merged, and no index can be built from it. If
    /// `files` has the Namespaces file in place of the Keys file, the segment answers only
    /// [`Self::in_namespace`] and [`Self::fetch`].
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_by_ranges(
        id: SegmentId,
        partition: PartitionId,
        schema: Arc<CollectionSchema>,
        files: Vec<SegmentFile>,
        indexes: Vec<IndexFile>,
        (heads, stats): (Heads, SegmentStats),
    ) -> Result<Self, DamagedSegment> {
        let ranged = Some((heads, stats));
        Self::open_with(
            id,
            partition,
            schema,
            files,
            indexes,
            ranged,
            Checksums::Verify,
        )
    }

    fn open_with(
        id: SegmentId,
        partition: PartitionId,
        schema: Arc<CollectionSchema>,
        files: Vec<SegmentFile>,
        indexes: Vec<IndexFile>,
        ranged: Option<(Heads, SegmentStats)>,
        checksums: Checksums,
    ) -> Result<Self, DamagedSegment> {
        let bytes = files.iter().map(|f| f.bytes.len() as u64).sum();
        // The Deletes and Updates files are read completely here, and not needed later.
        let read_later = files
            .iter()
            .filter(|f| ![FileRole::Deletes, FileRole::Updates].contains(&f.role));
        let read_later = read_later.map(|f| (f.name.clone(), f.bytes.clone()));
        let read_later = read_later.collect();
        let mut by_role: HashMap<FileRole, SegmentFile> = HashMap::new();
        for file in files {
            if let Some(other) = by_role.insert(file.role, file) {
                return Err(damaged(&other.name, 0, "the segment has this file twice"));
            }
        }

        let mut take = |role: FileRole| {
            by_role
                .remove(&role)
                .ok_or_else(|| damaged(&role.to_string(), 0, "the file is missing"))
        };
        let mut ranged_vectors = HashMap::new();
        let mut ranged_indexes = Vec::new();
        let (scalars, compressed, keys, mut stats) = if let Some((heads, stats)) = ranged {
            let keys = match (take(FileRole::Keys), take(FileRole::Namespaces)) {
                (Err(_), Ok(file)) => Keys::unread(
                    heads.rows,
                    Namespaces::open(&file.name, &file.bytes, heads.rows)?,
                ),
                (file, _) => {
                    let file = file?;
                    let keys = open_keys(&schema, &file, heads.rows)?;
                    if (&keys.get(0), &keys.get(heads.rows - 1)) != (&stats.pk_min, &stats.pk_max) {
                        return Err(damaged(&file.name, 0, "the keys are of another segment"));
                    }
                    keys
                }
            };
            ranged_vectors.extend(heads.vectors);
            ranged_indexes = heads.indexes;
            (
                Scalars::Ranged(heads.columns),
                heads.compressed,
                keys,
                stats,
            )
        } else {
            let columns = take(FileRole::Columns)?;
            let file = take(FileRole::Keys)?;
            let (chunks, compressed) = open_columns(&schema, &columns, checksums)?;
            let rows = chunks.last().map_or(0, |p| p.base + p.batch.num_rows());
            let keys = open_keys(&schema, &file, rows)?;
            check_keys(&schema, (&keys, &file.name), (&chunks, &columns.name))?;
            let mut stats = stats_of(&chunks, &keys, bytes);
            if !compressed.is_empty() {
                let saved = chunks.iter().map(|it| compressed.saved_bytes(&it.batch));
                let saved = saved.sum::<Result<_, _>>()?;
                stats.saved_bytes.push((FileRole::Columns, saved));
            }
            (Scalars::Whole(chunks), compressed, keys, stats)
        };
        let deletes = take(FileRole::Deletes)?;
        let rows = keys.len();
        let vectors = schema
            .vectors()
            .map(|field| {
                let role = FileRole::Vector(field.id);
                let bad = |problem: String| damaged(&role.to_string(), 0, problem);
                let column = match (ranged_vectors.remove(&field.id), by_role.get(&role)) {
                    (Some(column), _) => column,
                    (None, Some(file)) => {
                        let (column, saved) = open_vectors(field, file, rows, checksums)?;
                        if let (Some(saved), Scalars::Whole(_)) = (saved, &scalars) {
                            stats.saved_bytes.push((role, saved));
                        }
                        column
                    }
                    (None, None) if field.nullable => {
                        VectorColumn::all_null(field, rows).map_err(|e| bad(e.to_string()))?
                    }
                    (None, None) => return Err(bad("the file is missing".to_owned())),
                };
                Ok((field.id, column))
            })
            .collect::<Result<Vec<(FieldId, VectorColumn)>, DamagedSegment>>()?;
        let deleted = file::deletes::read(&deletes.name, &deletes.bytes, rows)?;
        stats.deleted_rows = deleted.len() as u64;
        let updates = UpdatedRows::open(by_role.get(&FileRole::Updates), rows, &deleted)?;
        let core = Arc::new(Core {
            id,
            partition,
            read_schema: ReadSchema::new(schema),
            scalars,
            compressed,
            vectors,
            keys,
            stats,
            deletes: RwLock::new(Deletes::new(rows, deleted)),
            updates,
            unresolved_updates: Default::default(),
            terms: TermCache::default(),
            filters: super::FilterCache::default(),
            dictionaries: Dictionaries::new(rows),
            ranges: super::Ranges::default(),
            unexpired: super::expiry::Unexpired::default(),
            files: read_later,
        });
        let ranged_indexes = ranged_indexes.into_iter();
        let indexes = indexes
            .into_iter()
            .map(|file| OpenIndex::open(&core, file, &|_| {}))
            .chain(ranged_indexes.map(|(of, lists)| OpenIndex::ranged(&core, &of, lists)))
            .map(|index| index.map(Arc::new))
            .collect::<Result<_, _>>()?;
        Ok(Self::new(core, indexes))
    }
}

/// The statistics of a segment without deletes.
fn stats_of(chunks: &[ScalarChunk], keys: &Keys, bytes: u64) -> SegmentStats {
    let timestamps = || chunks.iter().flat_map(|c| c.timestamps.values().iter());
    SegmentStats {
        rows: keys.len() as u64,
        bytes,
        saved_bytes: Vec::new(),
        min_ts: Timestamp(timestamps().min().copied().unwrap_or(0)),
        max_ts: Timestamp(timestamps().max().copied().unwrap_or(0)),
        pk_min: keys.get(0),
        pk_max: keys.get(keys.len() - 1),
        deleted_rows: 0,
        times: Vec::new(),
        updates: None,
    }
}

fn open_columns(
    schema: &CollectionSchema,
    file: &SegmentFile,
    checksums: Checksums,
) -> Result<(Vec<ScalarChunk>, CompressedColumns), DamagedSegment> {
    let ArrowFile {
        schema: stored,
        batches,
    } = file::arrow::read_with(&file.name, &file.bytes, checksums)?;
    let compressed = CompressedColumns::open(&file.name, &stored, schema)?;
    let bad = |problem: String| damaged(&file.name, 0, problem);
    let mut chunks: Vec<ScalarChunk> = Vec::with_capacity(batches.len());
    let mut base = 0;
    check_batches(batches.iter().map(RecordBatch::num_rows)).map_err(bad)?;
    for batch in batches {
        let rows = batch.num_rows();
        for field in schema.fields.iter().filter(|f| !f.data_type.has_vectors()) {
            let column = columns::column(&batch, field.id);
            let column = column.map(|c| (c.data_type(), c.null_count() > 0));
            check_column(field, column, &compressed).map_err(bad)?;
        }
        let timestamps = table::timestamps(&batch)
            .map_err(|e| bad(e.to_string()))?
            .clone();
        if timestamps.null_count() > 0 {
            return Err(bad("a row has no timestamp".to_owned()));
        }
        chunks.push(ScalarChunk {
            base,
            batch,
            timestamps,
        });
        base += rows;
    }
    Ok((chunks, compressed))
}

/// Checks the number of rows of each record batch of a Columns file. Returns their sum.
pub(super) fn check_batches(batches: impl Iterator<Item = usize>) -> Result<usize, String> {
    let batches: Vec<usize> = batches.collect();
    let first = *batches.first().ok_or("the segment has no rows")?;
    for (i, &rows) in batches.iter().enumerate() {
        // Bit sets over all rows are split where a batch ends, so each batch must end at a whole
        // word.
        let regular = i + 1 == batches.len() || (rows == first && rows.is_multiple_of(64));
        if rows == 0 || rows > BATCH_ROWS || rows > first || !regular {
            return Err(format!(
                "record batch {i} has an invalid number of rows: {rows}"
            ));
        }
    }
    Ok(batches.iter().sum())
}

/// Checks the column of a field, given as its type and whether it has nulls.
pub(super) fn check_column(
    field: &FieldSchema,
    column: Option<(&Arrow, bool)>,
    compressed: &CompressedColumns,
) -> Result<(), String> {
    let name = &field.name;
    let expected = match compressed.get(field.id) {
        Some(_) => Arrow::Binary,
        None => columns::arrow_type(field),
    };
    match column {
        None if !field.nullable && field.default.is_none() => {
            Err(format!("field {name} has no column"))
        }
        Some((found, _)) if *found != expected => {
            Err(format!("the column of {name} is {found}, not {expected}"))
        }
        Some((_, true)) if !field.nullable => Err(format!("the column of {name} has nulls")),
        _ => Ok(()),
    }
}

fn open_keys(
    schema: &CollectionSchema,
    file: &SegmentFile,
    rows: usize,
) -> Result<Keys, DamagedSegment> {
    let keys = Keys::open(&file.name, &file.bytes)?;
    let primary = schema.primary();
    if keys.is_int() != (primary.data_type == DataType::Int64) || keys.len() != rows {
        return Err(damaged(
            &file.name,
            0,
            format!(
                "the file has {} keys, but the segment has {rows} rows with {} keys",
                keys.len(),
                primary.data_type
            ),
        ));
    }
    Ok(keys)
}

/// Checks that the Keys file matches the primary key column. The file names are for error messages.
fn check_keys(
    schema: &CollectionSchema,
    (keys, keys_name): (&Keys, &str),
    (chunks, columns_name): (&[ScalarChunk], &str),
) -> Result<(), DamagedSegment> {
    for chunk in chunks {
        let column = columns::column(&chunk.batch, schema.primary().id)
            .ok_or_else(|| damaged(columns_name, 0, "the primary key has no column"))?;
        for i in 0..chunk.batch.num_rows() {
            if !keys.is_key_of(chunk.base + i, &**column, i) {
                return Err(damaged(
                    keys_name,
                    0,
                    format!(
                        "key {} is not that of its row in {columns_name}",
                        chunk.base + i
                    ),
                ));
            }
        }
    }
    Ok(())
}

/// Opens a Vector file. Also returns the bytes that are saved if it has packed terms.
fn open_vectors(
    field: &FieldSchema,
    file: &SegmentFile,
    rows: usize,
    checksums: Checksums,
) -> Result<(VectorColumn, Option<u64>), DamagedSegment> {
    let ArrowFile { schema, batches } = file::arrow::read_with(&file.name, &file.bytes, checksums)?;
    let bad = |problem: String| damaged(&file.name, 0, problem);
    let [batch] = &batches[..] else {
        return Err(bad(format!(
            "{} record batches instead of one",
            batches.len()
        )));
    };
    let at = columns::position(&schema, field.id)
        .ok_or_else(|| bad(format!("field {} has no column", field.name)))?;
    let column = batch.column(at);
    let is_packed = terms::is_packed(&file.name, schema.field(at), field)?;
    if field.data_type.is_vector_array() {
        if column.len() != rows {
            return Err(bad(format!("{} arrays for {rows} rows", column.len())));
        }
        let lists = VectorColumn::from_rows(field, column).map_err(|e| bad(e.to_string()))?;
        return Ok((lists, None));
    }
    let row_column = match schema.column_with_name(ROW_COLUMN) {
        None => None,
        Some((i, f)) if *f.data_type() == Arrow::UInt32 => batch
            .column(i)
            .as_any()
            .downcast_ref::<UInt32Array>()
            .cloned(),
        Some(_) => return Err(bad(format!("{ROW_COLUMN} is not UInt32"))),
    };
    let opened = if is_packed {
        VectorColumn::packed(field, (&file.name, column.clone()), row_column, rows).and_then(|it| {
            let saved = sparse_column::saved_bytes(&file.name, &**column)?;
            Ok((it, Some(saved)))
        })
    } else {
        VectorColumn::new(field, column.clone(), row_column, rows).map(|it| (it, None))
    };
    opened.map_err(|e| bad(e.to_string()))
}
