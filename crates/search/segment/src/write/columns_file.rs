//! Writes the Columns file: the timestamps, the scalar fields and the shredded keys.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, UInt64Array, cast::AsArray};
use arrow_schema::{Field, Schema};
use arrow_select::interleave::interleave;
use holdfast_index::Cancel;
use holdfast_types::{
    Category, CollectionSchema, DataType, FieldSchema, PkList, TimeDeciles, Timestamp, columns,
    schema::TIMESTAMP_FIELD,
};

use super::{BATCH_ROWS, Source, SourceRow, Written, addresses, column_parts};
use crate::{
    Compression, SegmentError,
    compression::texts::{self, Compressor, Decompressor, StoredText},
    fields, file, rows,
    scratch::{self, Scratch},
    shredding::{self, ShreddedKey},
    table,
    vectors::array_bytes,
};

/// Maximum size of a text column in a record batch, in bytes. Arrow's offsets have only 32 bits.
const BATCH_TEXT_BYTES: usize = 1 << 30;
/// Maximum size of an average record batch that is written to a temporary file, in bytes.
const SCRATCH_BATCH_BYTES: usize = 16 << 20;
/// This many keys of the greatest length fit into one column.
const KEYS_AT_ONCE: usize = 16_384;

/// The most rows of a column with updates on which its compression is trained.
const UPDATED_SAMPLE_ROWS: usize = 4_096;

/// A row of the sources: the number of its batch among all of theirs, and its position there.
type Address = (usize, usize);

/// The values that one field, or the timestamp, has in the sources.
struct Column<'a> {
    /// The field of the plain values.
    field: Field,
    /// The stored values in each batch of the sources.
    parts: Vec<ArrayRef>,
    /// The decompressor of each part that is compressed.
    decompressors: Vec<Option<&'a Decompressor>>,
    /// The sources with updates of this column, each with the number of its first part.
    updated: Vec<(&'a Source, usize)>,
}

impl Column<'_> {
    /// `None` for the timestamps, which have no field.
    fn definition<'s>(&self, schema: &'s CollectionSchema) -> Option<&'s FieldSchema> {
        schema.field_by_id(columns::field_id(&self.field)?)
    }

    /// A value of a column of texts, without its updates.
    fn text(&self, (part, row): Address) -> StoredText<'_> {
        StoredText::of(&*self.parts[part], self.decompressors[part], row)
    }

    /// The plain values of these rows, with their folded updates.
    fn gather(&self, addresses: &[Address]) -> Result<ArrayRef, SegmentError> {
        self.gather_updated(addresses, &self.updated)
    }

    /// Like [`Self::gather`], with only the updates of these sources.
    fn gather_updated(
        &self,
        addresses: &[Address],
        sources: &[(&Source, usize)],
    ) -> Result<ArrayRef, SegmentError> {
        let (Some(((source, first), others)), Some(field)) =
            (sources.split_first(), columns::field_id(&self.field))
        else {
            return self.gather_stored(addresses);
        };
        let row_of = |(part, position): Address| {
            let (base, _) = source.batches.get(part.checked_sub(*first)?)?;
            Some((base + position) as u32)
        };
        let folding = &source.folding;
        folding
            .updates
            .gather_items(field, (addresses, row_of), folding.folded_until, |rest| {
                self.gather_updated(rest, others)
            })
    }

    fn gather_stored(&self, addresses: &[Address]) -> Result<ArrayRef, SegmentError> {
        if self.decompressors.iter().any(Option::is_some) {
            return texts::plain_column(addresses.iter().map(|at| self.text(*at)));
        }
        let parts: Vec<&dyn Array> = self.parts.iter().map(|part| &**part).collect();
        Ok(interleave(&parts, addresses)?)
    }

    /// The bytes of these rows that count against the 32-bit offsets of a record batch.
    fn offset_bytes(
        &self,
        field: &FieldSchema,
        addresses: &[Address],
    ) -> Result<usize, SegmentError> {
        let rows = addresses
            .iter()
            .map(|(part, row)| (&self.parts[*part], *row));
        Ok(match field.data_type.element_or_self().category() {
            Category::Bool | Category::Integer | Category::Floating | Category::Timestamp => 0,
            // Vectors have files of their own, and arrays hold no arrays.
            Category::Array | Category::Vector => 0,
            Category::Geometry => rows
                .map(|(part, row)| part.as_binary::<i32>().value(row).len())
                .sum(),
            Category::Text | Category::Json if !field.data_type.is_array() => {
                let lengths = addresses.iter().map(|at| self.text(*at).len());
                lengths.sum::<Result<_, _>>()?
            }
            Category::Text | Category::Json => rows
                .map(|(part, row)| {
                    let list = part.as_list::<i32>();
                    let offsets = list.value_offsets();
                    let text = list.values().as_string::<i32>().value_offsets();
                    (text[offsets[row + 1] as usize] - text[offsets[row] as usize]) as usize
                })
                .sum(),
        })
    }
}

/// The timestamps and the scalar columns of the sources, and where the new rows are in them.
pub(super) struct Scalars<'a> {
    /// The timestamp column comes first.
    columns: Vec<Column<'a>>,
    /// The shredded JSON keys, whose columns follow the fields' columns.
    shredded: Vec<ShreddedKey>,
    addresses: Vec<Address>,
    /// The average size of the plain scalars of a row of the sources.
    row_bytes: usize,
}

impl<'a> Scalars<'a> {
    pub(super) fn new(
        schema: &CollectionSchema,
        sources: &'a [Source],
        source_rows: &[SourceRow],
    ) -> Result<Self, SegmentError> {
        let scalars = schema.fields.iter().filter(|f| !f.data_type.has_vectors());
        let mut columns = Vec::new();
        for id in std::iter::once(TIMESTAMP_FIELD).chain(scalars.map(|f| f.id)) {
            let parts = column_parts(schema, sources, id)?;
            // All batches have the same schema, so a field is nullable if any source has a null.
            let nulls = parts.iter().any(|array| array.null_count() > 0);
            let decompressors = sources.iter().flat_map(|source| {
                std::iter::repeat_n(source.compressed.get(id), source.batches.len())
            });
            let mut updated = Vec::new();
            let mut first_part = 0;
            for source in sources {
                let updates = &source.folding.updates;
                if updates.has_field(id) || (id == TIMESTAMP_FIELD && !updates.is_empty()) {
                    updated.push((source, first_part));
                }
                first_part += source.batches.len();
            }
            columns.push(Column {
                updated,
                field: table::field_of(schema, id, nulls)?,
                parts,
                decompressors: decompressors.collect(),
            });
        }
        let parts = columns.iter().flat_map(|column| &column.parts);
        let mut bytes: usize = parts.map(|array| array_bytes(&**array)).sum();
        let mut rows = 0;
        for source in sources {
            for (_, batch) in &source.batches {
                bytes += source.compressed.saved_bytes(batch)? as usize;
                rows += batch.num_rows();
            }
        }
        let vectors = sources.iter().flat_map(|it| it.vectors.iter().flatten());
        let vector_bytes: usize = vectors.map(|(_, it)| array_bytes(it.stored().values)).sum();
        let addresses = addresses(sources, source_rows);
        let frequent = frequent_keys(schema, &columns, &addresses)?;
        Ok(Self {
            columns,
            shredded: shredding::within_budget(frequent, (bytes + vector_bytes) / rows.max(1)),
            addresses,
            row_bytes: bytes / rows.max(1),
        })
    }

    /// The Columns file. All batches except the last have the same number of rows.
    pub(super) fn file(
        &self,
        scratch: Option<Scratch<'_>>,
        schema: &CollectionSchema,
        compression: Compression,
        cancel: &Cancel,
    ) -> Result<Written, SegmentError> {
        let rows_max = scratch.map_or(BATCH_ROWS, |_| self.rows_of_small_batch());
        let step = self.batch_rows(schema, rows_max)?;
        let mut compressors = self.compressors(schema, compression)?;
        let shredded = self.useful_keys(&compressors);
        let fields = self.columns.iter().zip(&compressors);
        let fields = fields.map(|(column, compressor)| match compressor {
            Some(compressor) => compressor.stored_field(&column.field),
            None => column.field.clone(),
        });
        let fields = fields.chain(shredded.iter().map(ShreddedKey::arrow_field));
        let arrow = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let mut saved_bytes = None;
        let batch = |addresses: &[Address]| -> Result<RecordBatch, SegmentError> {
            cancel.check()?;
            let arrays = self.columns.iter().map(|column| column.gather(addresses));
            let mut arrays = arrays.collect::<Result<Vec<_>, _>>()?;
            for keys in shredded.chunk_by(|a, b| a.field == b.field) {
                let documents = columns::position(&arrow, keys[0].field)
                    .ok_or(SegmentError::UnknownField(keys[0].field))?;
                arrays.extend(shredding::shred(keys, arrays[documents].as_string()));
            }
            for (array, compressor) in arrays.iter_mut().zip(&mut compressors) {
                if let Some(compressor) = compressor {
                    let saved;
                    (*array, saved) = compressor.compress(&**array)?;
                    *saved_bytes.get_or_insert(0) += saved;
                }
            }
            Ok(RecordBatch::try_new(Arc::clone(&arrow), arrays)?)
        };
        let mut batches = self.addresses.chunks(step).map(batch);
        let bytes = match scratch {
            None => file::arrow::write(&arrow, &batches.collect::<Result<Vec<_>, _>>()?)?,
            Some(scratch) => scratch::file(scratch, |out| {
                file::arrow::write_to(out, &arrow, batches.by_ref())
            })?,
        };
        Ok(Written { bytes, saved_bytes })
    }

    /// The compressor of each column. `None` for those that stay plain.
    fn compressors(
        &self,
        schema: &CollectionSchema,
        compression: Compression,
    ) -> Result<Vec<Option<Compressor>>, SegmentError> {
        let mut candidates = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            let values = self.addresses.iter().map(|at| column.text(*at));
            if let Some(field) = column.definition(schema)
                && Compressor::is_candidate(field, values, compression)?
            {
                candidates.push(at);
            }
        }
        let mut compressors: Vec<_> = self.columns.iter().map(|_| None).collect();
        let count = self.addresses.len();
        for &at in &candidates {
            let sample = rows::spread(count).take(count);
            let sample = sample.map(|row| self.addresses[row]);
            let column = &self.columns[at];
            compressors[at] = if column.updated.is_empty() {
                Compressor::train(
                    sample.map(|at| column.text(at)),
                    candidates.len(),
                    compression,
                )?
            } else {
                // The dictionary has pieces of the sample, and must have none of an overwritten value.
                let mut bytes = 0;
                let sample = sample.take(UPDATED_SAMPLE_ROWS).take_while(|at| {
                    let is_first = bytes == 0;
                    bytes += column.text(*at).len().unwrap_or(0);
                    is_first || bytes <= SCRATCH_BATCH_BYTES
                });
                let values = column.gather(&Vec::from_iter(sample))?;
                let sample = (0..values.len()).map(|at| StoredText::of(&*values, None, at));
                Compressor::train(sample, candidates.len(), compression)?
            };
        }
        Ok(compressors)
    }

    /// The shredded keys, without those whose column would be larger than the compressed documents.
    fn useful_keys(&self, compressors: &[Option<Compressor>]) -> Vec<ShreddedKey> {
        let mut keys = self.shredded.clone();
        for (column, compressor) in self.columns.iter().zip(compressors) {
            if let Some(compressor) = compressor {
                let field = columns::field_id(&column.field);
                keys.retain(|key| {
                    Some(key.field) != field || key.is_smaller_than_documents(compressor.percent)
                });
            }
        }
        keys
    }

    /// The largest power of two of average rows that take at most [`SCRATCH_BATCH_BYTES`].
    fn rows_of_small_batch(&self) -> usize {
        let fitting = SCRATCH_BATCH_BYTES / self.row_bytes.max(1);
        1 << fitting.clamp(64, BATCH_ROWS).ilog2()
    }

    /// The number of rows per batch: a multiple of 64, and small enough that no text column exceeds
    /// its maximum size.
    fn batch_rows(
        &self,
        schema: &CollectionSchema,
        rows_max: usize,
    ) -> Result<usize, SegmentError> {
        let mut rows = rows_max;
        for column in &self.columns {
            let Some(field) = column.definition(schema) else {
                continue;
            };
            let largest_batch = |rows| {
                let mut batches = self.addresses.chunks(rows);
                batches.try_fold(0, |most, batch| {
                    column.offset_bytes(field, batch).map(|it| it.max(most))
                })
            };
            while rows > 64 && largest_batch(rows)? > BATCH_TEXT_BYTES {
                rows /= 2;
            }
        }
        Ok(rows)
    }

    /// Computes the deciles of each `Timestamptz` field.
    pub(super) fn time_deciles(
        &self,
        schema: &CollectionSchema,
    ) -> Result<Vec<TimeDeciles>, SegmentError> {
        let mut all = Vec::new();
        for column in &self.columns {
            let field = column.definition(schema);
            let Some(field) = field.filter(|f| f.data_type == DataType::Timestamptz) else {
                continue;
            };
            let times = column.gather(&self.addresses)?;
            let times = fields::downcast::<Int64Array>(&*times)?.iter();
            let times = times.map(|time| time.unwrap_or(i64::MAX));
            all.extend(TimeDeciles::of(field.id, times.collect()));
        }
        Ok(all)
    }

    pub(super) fn keys_and_ts_range(
        &self,
        schema: &CollectionSchema,
    ) -> Result<(PkList, Timestamp, Timestamp), SegmentError> {
        let wrong = || {
            let problem = "the primary key column is missing or has a wrong type";
            SegmentError::Internal(problem.to_owned())
        };
        let primary = Some(schema.primary().id);
        let mut all = self.columns.iter();
        let keys = all
            .find(|column| columns::field_id(&column.field) == primary)
            .ok_or_else(wrong)?;
        let mut ints = Vec::new();
        let mut texts = Vec::new();
        let mut min = u64::MAX;
        let mut max = 0;
        for addresses in self.addresses.chunks(KEYS_AT_ONCE) {
            match PkList::from_array(&*keys.gather(addresses)?).ok_or_else(wrong)? {
                PkList::Int(keys) => ints.extend(keys),
                PkList::Str(keys) => texts.extend(keys),
            }
            let timestamps = self.columns[0].gather(addresses)?;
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

/// The keys of JSON fields that are worth columns of their own.
fn frequent_keys(
    schema: &CollectionSchema,
    columns: &[Column<'_>],
    addresses: &[Address],
) -> Result<Vec<ShreddedKey>, SegmentError> {
    let sample = shredding::sample(addresses.len()).map(|row| addresses[row]);
    let sample: Vec<Address> = sample.collect();
    let mut keys = Vec::new();
    for column in columns.iter().filter(|_| !sample.is_empty()) {
        let field = column.definition(schema);
        if let Some(field) = field.filter(|field| field.data_type == DataType::Json) {
            let documents = column.gather(&sample)?;
            keys.extend(shredding::frequent_keys(field.id, documents.as_string()));
        }
    }
    Ok(keys)
}
