//! Writes rows as the files of a sealed segment.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::{
    Array, ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array, UInt64Array, cast::AsArray,
};
use arrow_schema::{DataType as Arrow, Field, Schema, SchemaRef};
use arrow_select::interleave::interleave;
use bytes::Bytes;
use holdfast_index::Cancel;
use holdfast_types::{
    Category, CollectionSchema, DataType, FieldId, FieldSchema, FileRole, PartitionId, PkList,
    TimeDeciles, Timestamp, columns, schema::TIMESTAMP_FIELD,
};

use crate::{
    SegmentError, SegmentFile, SegmentFiles, SegmentStats, fields, file,
    scratch::{self, Scratch},
    shredding::{self, ShreddedKey},
    sparse_column, table,
    vectors::{VectorColumn, array_bytes, lists},
};

/// Maximum rows of a record batch in the Columns file.
pub(crate) const BATCH_ROWS: usize = 65_536;
/// Maximum size of a text column in a record batch, in bytes. Arrow's offsets have only 32 bits.
const BATCH_TEXT_BYTES: usize = 1 << 30;
/// Maximum size of an average record batch that is written to a temporary file, in bytes.
const SCRATCH_BATCH_BYTES: usize = 16 << 20;
/// This many keys of the greatest length fit into one column.
const KEYS_AT_ONCE: usize = 16_384;
/// Name of the column of a Vector file that has the row numbers. Only present if some rows have no
/// vector.
pub(crate) const ROW_COLUMN: &str = "$row";

/// A segment whose rows are written to a new one.
pub(crate) struct Source {
    /// Batches of scalar columns, each with the number of its first row.
    pub(crate) batches: Vec<(usize, RecordBatch)>,
    /// For each vector field in schema order: its columns, each with the number of its first row.
    pub(crate) vectors: Vec<Vec<(usize, VectorColumn)>>,
}

/// A row that is written to the new segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceRow {
    pub(crate) source: u32,
    pub(crate) row: u32,
    /// Timestamp of the row's earliest delete.
    pub(crate) deleted: Option<Timestamp>,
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

/// Writes the rows `source_rows`, which must be sorted by key, then timestamp.
pub(crate) fn write(
    schema: &CollectionSchema,
    sources: &[Source],
    source_rows: &[SourceRow],
    cancel: &Cancel,
) -> Result<SegmentFiles, SegmentError> {
    write_with(None, schema, sources, source_rows, cancel)
}

/// Like [`write`]. With `scratch`, columns and vectors pass through memory in pieces.
pub(crate) fn write_with(
    scratch: Option<Scratch<'_>>,
    schema: &CollectionSchema,
    sources: &[Source],
    source_rows: &[SourceRow],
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
    let mut files = vec![SegmentFile {
        role: FileRole::Columns,
        name: FileRole::Columns.to_string(),
        bytes: scalars.file(scratch, schema, cancel)?,
    }];
    for (place, field) in schema.vectors().enumerate() {
        cancel.check()?;
        let role = FileRole::Vector(field.id);
        files.push(SegmentFile {
            role,
            name: role.to_string(),
            bytes: vector_file(scratch, field, place, sources, source_rows, cancel)?,
        });
    }
    let times = scalars.time_deciles(schema)?;
    let (keys, min_ts, max_ts) = scalars.keys_and_ts_range(schema)?;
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
    if schema.has_namespaces()
        && let PkList::Str(keys) = &keys
        && let Some(bytes) = file::namespaces::write(keys)
    {
        files.push(SegmentFile::new(FileRole::Namespaces, bytes));
    }
    let stats = SegmentStats {
        rows: source_rows.len() as u64,
        bytes: files.iter().map(|f| f.bytes.len() as u64).sum(),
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

/// The parts of a scalar field's column in all batches of all sources.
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

/// The timestamps and the scalar columns of the sources, and where the new rows are in them.
struct Scalars {
    arrow: SchemaRef,
    /// Each column with its arrays from all sources. The timestamp column comes first.
    columns: Vec<(Field, Vec<ArrayRef>)>,
    /// The shredded JSON keys, whose columns follow the fields' columns.
    shredded: Vec<ShreddedKey>,
    addresses: Vec<(usize, usize)>,
}

impl Scalars {
    fn new(
        schema: &CollectionSchema,
        sources: &[Source],
        source_rows: &[SourceRow],
    ) -> Result<Self, SegmentError> {
        let scalars = schema.fields.iter().filter(|f| !f.data_type.has_vectors());
        let mut columns: Vec<(Field, Vec<ArrayRef>)> = Vec::new();
        for id in std::iter::once(TIMESTAMP_FIELD).chain(scalars.map(|f| f.id)) {
            let arrays = column_parts(schema, sources, id)?;
            // All batches have the same schema, so a field is nullable if any source has a null.
            let nulls = arrays.iter().any(|array| array.null_count() > 0);
            columns.push((table::field_of(schema, id, nulls)?, arrays));
        }
        let addresses = addresses(sources, source_rows);
        let shredded = keys_to_shred(schema, sources, &columns, &addresses);
        let mut fields: Vec<Field> = columns.iter().map(|(f, _)| f.clone()).collect();
        fields.extend(shredded.iter().map(ShreddedKey::arrow_field));
        Ok(Self {
            arrow: Arc::new(Schema::new(fields)),
            columns,
            shredded,
            addresses,
        })
    }

    /// The Columns file. All batches except the last have the same number of rows.
    fn file(
        &self,
        scratch: Option<Scratch<'_>>,
        schema: &CollectionSchema,
        cancel: &Cancel,
    ) -> Result<Bytes, SegmentError> {
        let rows_max = scratch.map_or(BATCH_ROWS, |_| self.rows_of_small_batch());
        let step = batch_rows(schema, &self.columns, &self.addresses, rows_max);
        let batch = |addresses: &[(usize, usize)]| -> Result<RecordBatch, SegmentError> {
            cancel.check()?;
            let arrays = self.columns.iter();
            let arrays = arrays.map(|(_, parts)| gathered(parts, addresses));
            let mut arrays = arrays.collect::<Result<Vec<_>, _>>()?;
            for keys in self.shredded.chunk_by(|a, b| a.field == b.field) {
                let documents = columns::position(&self.arrow, keys[0].field)
                    .ok_or(SegmentError::UnknownField(keys[0].field))?;
                arrays.extend(shredding::shred(keys, arrays[documents].as_string()));
            }
            Ok(RecordBatch::try_new(Arc::clone(&self.arrow), arrays)?)
        };
        let mut batches = self.addresses.chunks(step).map(batch);
        match scratch {
            None => file::arrow::write(&self.arrow, &batches.collect::<Result<Vec<_>, _>>()?),
            Some(scratch) => scratch::file(scratch, |out| {
                file::arrow::write_to(out, &self.arrow, batches.by_ref())
            }),
        }
    }

    /// The largest power of two of average rows that take at most [`SCRATCH_BATCH_BYTES`].
    fn rows_of_small_batch(&self) -> usize {
        let arrays = self.columns.iter().flat_map(|(_, arrays)| arrays);
        let bytes: usize = arrays.map(|array| array_bytes(&**array)).sum();
        let rows: usize = self.columns[0].1.iter().map(|array| array.len()).sum();
        let fitting = SCRATCH_BATCH_BYTES / (bytes / rows.max(1)).max(1);
        1 << fitting.clamp(64, BATCH_ROWS).ilog2()
    }

    /// Computes the deciles of each `Timestamptz` field.
    fn time_deciles(&self, schema: &CollectionSchema) -> Result<Vec<TimeDeciles>, SegmentError> {
        let mut all = Vec::new();
        for (column, parts) in &self.columns {
            let field = columns::field_id(column).and_then(|id| schema.field_by_id(id));
            let Some(field) = field.filter(|f| f.data_type == DataType::Timestamptz) else {
                continue;
            };
            let times = gathered(parts, &self.addresses)?;
            let times = fields::downcast::<Int64Array>(&*times)?.iter();
            let times = times.map(|time| time.unwrap_or(i64::MAX));
            all.extend(TimeDeciles::of(field.id, times.collect()));
        }
        Ok(all)
    }

    fn keys_and_ts_range(
        self,
        schema: &CollectionSchema,
    ) -> Result<(PkList, Timestamp, Timestamp), SegmentError> {
        let wrong = || {
            let problem = "the primary key column is missing or has a wrong type";
            SegmentError::Internal(problem.to_owned())
        };
        let primary = Some(schema.primary().id);
        let mut all = self.columns.iter();
        let (_, keys) = all
            .find(|(field, _)| columns::field_id(field) == primary)
            .ok_or_else(wrong)?;
        let mut ints = Vec::new();
        let mut texts = Vec::new();
        let mut min = u64::MAX;
        let mut max = 0;
        for addresses in self.addresses.chunks(KEYS_AT_ONCE) {
            match PkList::from_array(&*gathered(keys, addresses)?).ok_or_else(wrong)? {
                PkList::Int(keys) => ints.extend(keys),
                PkList::Str(keys) => texts.extend(keys),
            }
            let timestamps = gathered(&self.columns[0].1, addresses)?;
            for timestamp in fields::downcast::<UInt64Array>(&*timestamps)?.values() {
                min = min.min(*timestamp);
                max = max.max(*timestamp);
            }
        }
        let keys = if texts.is_empty() {
            PkList::Int(ints)
        } else {
            PkList::Str(texts)
        };
        Ok((keys, Timestamp(min), Timestamp(max)))
    }
}

/// Chooses the keys of JSON fields that get columns of their own.
fn keys_to_shred(
    schema: &CollectionSchema,
    sources: &[Source],
    columns: &[(Field, Vec<ArrayRef>)],
    addresses: &[(usize, usize)],
) -> Vec<ShreddedKey> {
    let mut keys = Vec::new();
    for (column, parts) in columns {
        let field = columns::field_id(column).and_then(|id| schema.field_by_id(id));
        if let Some(field) = field.filter(|field| field.data_type == DataType::Json) {
            keys.extend(shredding::frequent_keys(field.id, addresses.len(), |row| {
                let (part, at) = addresses[row];
                parts[part].as_string::<i32>().value(at)
            }));
        }
    }
    let scalars = columns.iter().flat_map(|(_, parts)| parts);
    let vectors = sources.iter().flat_map(|it| it.vectors.iter().flatten());
    let arrays = scalars.chain(vectors.map(|(_, column)| column.values()));
    let bytes: usize = arrays.map(|array| array_bytes(&**array)).sum();
    let rows: usize = columns[0].1.iter().map(|part| part.len()).sum();
    shredding::within_budget(keys, bytes / rows.max(1))
}

fn gathered(parts: &[ArrayRef], addresses: &[(usize, usize)]) -> Result<ArrayRef, SegmentError> {
    let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
    Ok(interleave(&parts, addresses)?)
}

/// The number of rows per batch: a multiple of 64, and small enough that no text column exceeds its
/// maximum size.
fn batch_rows(
    schema: &CollectionSchema,
    columns: &[(Field, Vec<ArrayRef>)],
    addresses: &[(usize, usize)],
    rows_max: usize,
) -> usize {
    let mut rows = rows_max;
    for (field, arrays) in columns {
        // The timestamps have no field.
        let Some(field) = columns::field_id(field).and_then(|id| schema.field_by_id(id)) else {
            continue;
        };
        let length: &dyn Fn(usize, usize) -> usize =
            match field.data_type.element_or_self().category() {
                Category::Bool | Category::Integer | Category::Floating | Category::Timestamp => {
                    continue;
                }
                Category::Geometry => {
                    &|array, row| arrays[array].as_binary::<i32>().value(row).len()
                }
                // Vectors have files of their own, and arrays hold no arrays.
                Category::Array | Category::Vector => continue,
                Category::Text | Category::Json if !field.data_type.is_array() => {
                    &|array, row| text_len(arrays[array].as_string::<i32>(), row)
                }
                Category::Text | Category::Json => &|array, row| {
                    let list = arrays[array].as_list::<i32>();
                    let offsets = list.value_offsets();
                    let text = list.values().as_string::<i32>().value_offsets();
                    (text[offsets[row + 1] as usize] - text[offsets[row] as usize]) as usize
                },
            };
        while rows > 64
            && addresses.chunks(rows).any(|batch| {
                batch
                    .iter()
                    .map(|(array, row)| length(*array, *row))
                    .sum::<usize>()
                    > BATCH_TEXT_BYTES
            })
        {
            rows /= 2;
        }
    }
    rows
}

fn text_len(column: &StringArray, row: usize) -> usize {
    column.value_length(row) as usize
}

/// Writes the vectors of a field as one column. If some rows have no vector, a second column has
/// the row numbers. The column of an array of vectors has a list, or null, for every row.
fn vector_file(
    scratch: Option<Scratch<'_>>,
    field: &FieldSchema,
    place: usize,
    sources: &[Source],
    source_rows: &[SourceRow],
    cancel: &Cancel,
) -> Result<Bytes, SegmentError> {
    let columns: Vec<(usize, usize, &VectorColumn)> = sources
        .iter()
        .enumerate()
        .flat_map(|(i, source)| {
            source.vectors[place]
                .iter()
                .map(move |(base, column)| (i, *base, column))
        })
        .collect();
    let from: Vec<&VectorColumn> = columns.iter().map(|(_, _, c)| *c).collect();
    let places = source_rows.iter().map(|source_row| {
        let source = source_row.source as usize;
        let at = source_row.row as usize;
        let part = columns
            .partition_point(|(s, base, _)| (*s, *base) <= (source, at))
            .checked_sub(1)
            .filter(|part| columns[*part].0 == source)?;
        Some((part, at - columns[part].1))
    });
    if field.data_type.is_vector_array() {
        let column = lists::gather(scratch, field, &from, places, cancel)?;
        return one_batch(scratch, vec![columns::arrow_field(field)], vec![column]);
    }
    let mut addresses = Vec::with_capacity(source_rows.len());
    let mut rows = Vec::new();
    for (row, place) in (0_u32..).zip(places) {
        let position = place.and_then(|(part, at)| {
            let column = from[part];
            let position = column.position(at as u32)? as usize;
            (position < column.positions()).then_some((part, position))
        });
        if let Some(address) = position {
            addresses.push(address);
            rows.push(row);
        }
    }
    let arrays: Vec<&dyn Array> = columns.iter().map(|(_, _, c)| &**c.values()).collect();
    let values = match (scratch, field.data_type.is_dense_vector()) {
        _ if addresses.is_empty() => arrow_array::new_empty_array(&columns::arrow_type(field)),
        (Some(scratch), _) => scratch::vectors(scratch, field, &from, &addresses, cancel)?,
        (None, false) => sparse_column::gather(&arrays, &addresses)?,
        (None, true) => interleave(&arrays, &addresses)?,
    };
    let column = columns::arrow_field(field).with_nullable(false);
    let mut fields = vec![column.with_data_type(values.data_type().clone())];
    let mut arrays = vec![values];
    if rows.len() < source_rows.len() {
        fields.push(Field::new(ROW_COLUMN, Arrow::UInt32, false));
        arrays.push(Arc::new(UInt32Array::from(rows)));
    }
    one_batch(scratch, fields, arrays)
}

/// A file with these columns in one record batch.
fn one_batch(
    scratch: Option<Scratch<'_>>,
    fields: Vec<Field>,
    arrays: Vec<ArrayRef>,
) -> Result<Bytes, SegmentError> {
    let schema = Arc::new(Schema::new(fields));
    let batch = RecordBatch::try_new(schema.clone(), arrays)?;
    match scratch {
        None => file::arrow::write(&schema, &[batch]),
        Some(scratch) => scratch::file(scratch, |out| {
            file::arrow::write_to(out, &schema, std::iter::once(Ok(batch.clone())))
        }),
    }
}
