//! Updates: new values for some scalar fields of rows that exist.
//!
//! An update means the same as writing the whole row again at its timestamp, but the row keeps its
//! place, its vectors and its indexes. A segment keeps the new values beside its columns until it is
//! rewritten. `docs/internals/updates.md` explains the design.
//!
//! | module         | what it does                                                     |
//! |----------------|------------------------------------------------------------------|
//! | [`patch`]      | the changes that an update makes to a row's dynamic keys         |
//! | `history`      | the updated values of one field, by row and timestamp            |
//! | `updated_rows` | the updates of one segment, and its values at a timestamp        |
//! | `filtering`    | finds the rows that pass a filter whose fields have updates      |
//! | `layers`       | copies of the updated rows, which filters scan or look up        |
//! | `stored`       | the Updates file of a segment                                    |

mod filtering;
mod history;
mod layers;
pub mod patch;
mod stored;
#[cfg(test)]
mod tests;
mod updated_rows;

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, StringArray, UInt64Array, cast::AsArray};
use arrow_schema::{Field, Schema};
use arrow_select::concat::concat_batches;
use bytes::Bytes;
use holdfast_types::{
    CollectionSchema, FieldId, FieldSchema, Pk, PkList, Timestamp, columns, schema::TIMESTAMP_FIELD,
};

pub use self::stored::{UpdateStats, UpdatesFile};
pub(crate) use self::{
    filtering::UpdatedFilter,
    stored::{FileBuilder, Folding, with_later_updates},
    updated_rows::UpdatedRows,
};
use crate::{
    DamagedSegment, SegmentError, analyzers,
    file::{self, blocks::damaged},
    table, vectors,
};

/// The key in the metadata of an Arrow field whose values are [patches](patch).
const PATCHES: &str = "holdfast.patches";

/// Updates are stored in batches of about this size, far below the limit of Arrow's offsets.
const BATCH_BYTES: usize = 64 << 20;

/// The memory that a batch of updates takes even without any: its schema and its arrays.
const BATCH_OVERHEAD_BYTES: usize = 1_024;

/// The memory that a segment needs to find one updated value, in bytes.
pub const UPDATED_VALUE_BYTES: u64 = 80;

/// Whether a field can change without its row being written again. Vectors and what is computed
/// with them can't, and neither can the keys that place a row.
#[must_use]
pub fn can_be_updated(schema: &CollectionSchema, field: &FieldSchema) -> bool {
    // The terms of a text with several analyzers depend on two fields.
    let chooses_terms = |text: &FieldSchema| {
        let chooser = analyzers(text, schema)
            .ok()
            .and_then(|(_, chooser)| chooser);
        chooser.is_some_and(|chooser| [chooser, text.id].contains(&field.id))
    };
    let mut texts = schema.fields.iter().filter(|it| it.enables_analyzer());
    !field.data_type.has_vectors()
        && field.parent.is_none()
        && !field.is_partition_key
        && ![schema.primary().id, schema.client_primary().id].contains(&field.id)
        && !schema.functions.iter().any(|it| it.input == field.id)
        && !texts.any(chooses_terms)
}

/// The batch that a record of the log has for an update: the stored keys, and the new values of each
/// changed field. The values of the dynamic field are [patches](patch).
///
/// # Errors
/// [`SegmentError::Internal`] if a column does not fit its field, or has another length than `keys`.
pub fn update_batch(
    schema: &CollectionSchema,
    keys: &PkList,
    changed: Vec<(&FieldSchema, ArrayRef)>,
) -> Result<RecordBatch, SegmentError> {
    let mut fields = vec![columns::arrow_field(schema.primary())];
    let mut arrays = vec![keys.to_array()];
    for (field, values) in changed {
        let arrow = columns::arrow_field(field);
        fields.push(if field.is_dynamic {
            of_patches(arrow)
        } else {
            arrow
        });
        arrays.push(values);
    }
    Ok(RecordBatch::try_new(Schema::new(fields).into(), arrays)?)
}

/// Marks an Arrow field as one of patches.
fn of_patches(mut field: Field) -> Field {
    let metadata = field.metadata_mut();
    metadata.insert(PATCHES.to_owned(), "1".to_owned());
    field
}

/// Updates of rows that are named by their keys, ready to be applied to any number of segments.
#[derive(Debug)]
pub struct Updates {
    /// The column of keys, the timestamps and the values.
    batch: RecordBatch,
    keys: Vec<Pk>,
    /// The stable hash of each key.
    hashes: Vec<u64>,
    /// The smallest and the greatest key.
    span: Option<(Pk, Pk)>,
    values: NewValues,
}

/// The timestamps and values of a batch of updates.
#[derive(Debug)]
struct NewValues {
    timestamps: UInt64Array,
    columns: Vec<(FieldId, NewColumn)>,
}

#[derive(Debug)]
enum NewColumn {
    Values(ArrayRef),
    Patches(StringArray),
}

impl NewValues {
    /// Reads a batch whose first column names the rows, and whose second has the timestamps.
    fn of(batch: &RecordBatch) -> Result<Self, String> {
        let timestamps = table::timestamps(batch).map_err(|e| e.to_string())?;
        if timestamps.null_count() > 0 {
            return Err("an update has no timestamp".to_owned());
        }
        let fields = batch.schema_ref().fields().iter();
        let columns = fields.zip(batch.columns()).skip(2).map(|(field, values)| {
            let id = columns::field_id(field).filter(|id| *id != TIMESTAMP_FIELD);
            let id = id.ok_or_else(|| format!("column {} is of no field", field.name()))?;
            if !field.metadata().contains_key(PATCHES) {
                return Ok((id, NewColumn::Values(Arc::clone(values))));
            }
            let is_patch = |text: Option<&str>| text.and_then(patch::parse).is_some();
            match values.as_string_opt::<i32>() {
                Some(texts) if texts.iter().all(is_patch) => {
                    Ok((id, NewColumn::Patches(texts.clone())))
                }
                _ => Err(format!("column {} has no patches", field.name())),
            }
        });
        Ok(Self {
            timestamps: timestamps.clone(),
            columns: columns.collect::<Result<_, _>>()?,
        })
    }

    fn timestamp(&self, position: usize) -> Timestamp {
        Timestamp(self.timestamps.value(position))
    }
}

impl Updates {
    /// The updates of an [`update_batch`] that was logged at `ts`.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if the batch has another form.
    pub fn logged(batch: &RecordBatch, ts: Timestamp) -> Result<Self, SegmentError> {
        let mut fields = batch.schema_ref().fields().to_vec();
        let mut arrays = batch.columns().to_vec();
        let after_keys = fields.len().min(1);
        fields.insert(after_keys, columns::timestamp_field().into());
        let timestamps = UInt64Array::from_value(ts.0, batch.num_rows());
        arrays.insert(after_keys, Arc::new(timestamps));
        let batch = RecordBatch::try_new(Schema::new(fields).into(), arrays)?;
        Self::with_timestamps(batch).map_err(SegmentError::Invalid)
    }

    fn with_timestamps(batch: RecordBatch) -> Result<Self, String> {
        let values = NewValues::of(&batch)?;
        let keys = PkList::from_array(&**batch.column(0)).ok_or("an update has no key")?;
        let keys = Vec::from_iter(keys.iter());
        let span = keys.iter().min().cloned().zip(keys.iter().max().cloned());
        Ok(Self {
            hashes: keys.iter().map(Pk::stable_hash).collect(),
            batch,
            keys,
            span,
            values,
        })
    }

    /// The stored keys of the updated rows.
    #[must_use]
    pub fn keys(&self) -> &[Pk] {
        &self.keys
    }

    /// The timestamp of each update, in the order of [`Self::keys`].
    pub fn timestamps(&self) -> impl Iterator<Item = Timestamp> {
        self.values
            .timestamps
            .values()
            .iter()
            .copied()
            .map(Timestamp)
    }

    /// The number of updated values. A patch counts as one.
    #[must_use]
    pub fn value_count(&self) -> u64 {
        (self.keys.len() * self.values.columns.len()) as u64
    }

    /// The memory that the updates take, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let keys = 2 * vectors::array_bytes(&**self.batch.column(0));
        let lists = size_of_val(&*self.keys) + size_of_val(&*self.hashes);
        (BATCH_OVERHEAD_BYTES + batch_bytes(&self.batch) + keys + lists) as u64
    }

    /// Whether any of the keys may lie between `min` and `max`.
    #[must_use]
    pub fn overlaps(&self, min: &Pk, max: &Pk) -> bool {
        let overlaps = |(least, greatest): &(Pk, Pk)| least <= max && greatest >= min;
        self.span.as_ref().is_some_and(overlaps)
    }

    /// The position of each update whose key has a row among `keys`, with the newest such row. Leaves
    /// out the updates up to `reflected`: a segment's files have all that are not later than its newest row.
    pub(crate) fn targets_in(&self, keys: &file::keys::Keys, reflected: Timestamp) -> Targets {
        let mut found = Vec::new();
        for (position, rows) in keys.find_hashed(&self.keys, &self.hashes) {
            if self.values.timestamp(position) > reflected {
                found.push((position, (rows.end - 1) as u32));
            }
        }
        found
    }

    pub(crate) fn timestamp(&self, position: usize) -> Timestamp {
        self.values.timestamp(position)
    }

    /// Encodes updates for a delete log. Those that change the same fields share a batch.
    ///
    /// # Errors
    /// [`SegmentError::Internal`] if Arrow can't join them.
    pub fn encode(all: &[Arc<Self>]) -> Result<Bytes, SegmentError> {
        let mut groups: Vec<(Vec<&RecordBatch>, usize)> = Vec::new();
        for Self { batch, .. } in all.iter().map(Arc::as_ref) {
            let bytes = batch_bytes(batch);
            let alike = groups
                .iter_mut()
                .rev()
                .find(|(of, _)| of[0].schema_ref() == batch.schema_ref());
            match alike.filter(|(_, size)| *size < BATCH_BYTES) {
                Some((group, size)) => {
                    group.push(batch);
                    *size += bytes;
                }
                None => groups.push((vec![batch], bytes)),
            }
        }
        let joined = groups
            .into_iter()
            .map(|(of, _)| concat_batches(of[0].schema_ref(), of));
        file::updates::write(&joined.collect::<Result<Vec<_>, _>>()?)
    }

    /// Decodes what [`Self::encode`] has encoded. `name` names the bytes in errors.
    ///
    /// # Errors
    /// The bytes are damaged.
    pub fn decode(name: &str, bytes: &Bytes) -> Result<Vec<Arc<Self>>, DamagedSegment> {
        let batches = file::updates::read(name, bytes)?.into_iter();
        let all = batches.map(|batch| Self::with_timestamps(batch).map(Arc::new));
        all.collect::<Result<_, _>>()
            .map_err(|problem| damaged(name, 0, problem))
    }
}

/// Positions in a batch of updates, each with the row of a segment that it changes.
pub(crate) type Targets = Vec<(usize, u32)>;

fn batch_bytes(batch: &RecordBatch) -> usize {
    let columns = batch.columns().iter();
    columns.map(|it| vectors::array_bytes(&**it)).sum()
}
