//! The Updates file of a segment: the updates that its Columns file lacks, by row and timestamp.

use std::{ops::RangeInclusive, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch, StringArray, UInt32Array, UInt64Array};
use arrow_schema::{DataType as Arrow, Field, Schema};
use bytes::Bytes;
use holdfast_types::{CollectionSchema, FieldId, Timestamp, columns};

use super::{
    BATCH_BYTES, NewValues, Targets, UpdatedRows, Updates,
    history::{History, Version},
    of_patches, patch,
    updated_rows::Values,
};
use crate::{
    DamagedSegment, SegmentError, SegmentFile,
    fields::downcast,
    file::{self, blocks::damaged, keys::Keys},
    vectors::array_bytes,
    write::ROW_COLUMN,
};

/// What an Updates file has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateStats {
    /// The number of values.
    pub count: u64,
    /// The timestamps of the first and the last update.
    pub timestamps: RangeInclusive<Timestamp>,
    /// The updated fields, ascending.
    pub fields: Vec<FieldId>,
}

/// A new Updates file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdatesFile {
    /// The bytes of the file.
    pub bytes: Bytes,
    /// What the file has.
    pub stats: UpdateStats,
}

/// Collects the batches of an Updates file.
#[derive(Default)]
pub(crate) struct FileBuilder {
    batches: Vec<RecordBatch>,
    stats: Option<UpdateStats>,
}

impl FileBuilder {
    /// Adds the updates for which `new_row` returns a row.
    pub(crate) fn add(
        &mut self,
        updates: &UpdatedRows,
        new_row: impl Fn(FieldId, u32, Timestamp) -> Option<u32>,
    ) -> Result<(), SegmentError> {
        let histories = updates.read();
        for (&field, history) in histories.iter().flat_map(|all| all.iter()) {
            let kept = history.versions().filter_map(|mut version| {
                version.row = new_row(field, version.row, version.ts)?;
                Some(version)
            });
            let mut kept = Vec::from_iter(kept);
            // The keys that one update has changed in a row are neighbours in this order.
            kept.sort_unstable_by_key(|version| version.place);

            let mut first = 0;
            let mut bytes = 0;
            let mut end = 0;
            for of_array in kept.chunk_by(|a, b| a.place.array == b.place.array) {
                bytes += array_bytes(&**history.array(of_array[0].place.array));
                end += of_array.len();
                if bytes >= BATCH_BYTES || end == kept.len() {
                    self.add_batch(field, history, &kept[first..end])?;
                    (first, bytes) = (end, 0);
                }
            }
        }
        Ok(())
    }

    fn add_batch(
        &mut self,
        field: FieldId,
        history: &History,
        versions: &[Version],
    ) -> Result<(), SegmentError> {
        let updates = Vec::from_iter(versions.chunk_by(|a, b| (a.row, a.ts) == (b.row, b.ts)));
        let values: ArrayRef = if history.has_keys() {
            let patch_of =
                |of: &&[Version]| patch::to_text(of.iter().filter_map(|it| history.change(*it)));
            Arc::new(StringArray::from_iter_values(updates.iter().map(patch_of)))
        } else {
            let mut values = Values::default();
            versions
                .iter()
                .for_each(|it| values.push(history, it.place));
            values.finish(None)?
        };
        let arrow = columns::field_with_id(field, values.data_type().clone());
        let schema = Schema::new(vec![
            Field::new(ROW_COLUMN, Arrow::UInt32, false),
            columns::timestamp_field(),
            if history.has_keys() {
                of_patches(arrow)
            } else {
                arrow
            },
        ]);
        let rows = UInt32Array::from_iter_values(updates.iter().map(|it| it[0].row));
        let timestamps = UInt64Array::from_iter_values(updates.iter().map(|it| it[0].ts.0));
        let arrays: Vec<ArrayRef> = vec![Arc::new(rows), Arc::new(timestamps), values];
        self.batches
            .push(RecordBatch::try_new(schema.into(), arrays)?);

        let stats = self.stats.get_or_insert_with(|| UpdateStats {
            count: 0,
            timestamps: versions[0].ts..=versions[0].ts,
            fields: Vec::new(),
        });
        stats.count += versions.len() as u64;
        for Version { ts, .. } in versions {
            stats.timestamps = *ts.min(stats.timestamps.start())..=*ts.max(stats.timestamps.end());
        }
        if let Err(at) = stats.fields.binary_search(&field) {
            stats.fields.insert(at, field);
        }
        Ok(())
    }

    /// The file, unless it would be empty.
    pub(crate) fn finish(self) -> Result<Option<UpdatesFile>, SegmentError> {
        let Some(stats) = self.stats else {
            return Ok(None);
        };
        let bytes = file::updates::write(&self.batches)?;
        Ok(Some(UpdatesFile { bytes, stats }))
    }
}

impl UpdatedRows {
    /// Reads the Updates file, if any, of a segment with `rows` rows and these deletes, which ascend.
    pub(crate) fn open(
        file: Option<&SegmentFile>,
        rows: usize,
        deletes: &[(u32, Timestamp)],
    ) -> Result<Self, DamagedSegment> {
        let updates = Self::default();
        let Some(SegmentFile { name, bytes, .. }) = file else {
            return Ok(updates);
        };
        for batch in file::updates::read(name, bytes)? {
            let values = NewValues::of(&batch).map_err(|problem| damaged(name, 0, problem))?;
            let own: Option<Targets> =
                downcast::<UInt32Array>(&**batch.column(0))
                    .ok()
                    .and_then(|own| {
                        let own = own
                            .iter()
                            .map(|row| row.filter(|row| (*row as usize) < rows));
                        own.enumerate().map(|(at, row)| Some((at, row?))).collect()
                    });
            let mut own = own.ok_or_else(|| damaged(name, 0, "a row is not in the segment"))?;
            own.retain(|(at, row)| is_live(deletes, *row, values.timestamp(*at)));
            updates.add_values(&values, &own);
        }
        Ok(updates)
    }
}

/// Whether a row was not deleted by `at`. `deletes` ascend.
fn is_live(deletes: &[(u32, Timestamp)], row: u32, at: Timestamp) -> bool {
    let found = deletes.binary_search_by_key(&row, |(row, _)| *row);
    !found.is_ok_and(|found| deletes[found].1 <= at)
}

/// The Updates file with the updates of `own` and of `later` up to `at`, for a segment with these keys
/// and deletes whose newest row has the timestamp `max_ts`. `None` if there are none.
pub(crate) fn with_later_updates(
    (keys, deletes, max_ts): (&Keys, &[(u32, Timestamp)], Timestamp),
    own: Option<&SegmentFile>,
    later: &[Arc<Updates>],
    at: Timestamp,
) -> Result<Option<UpdatesFile>, SegmentError> {
    let all = UpdatedRows::open(own, keys.len(), deletes)?;
    for updates in later {
        let mut targets = updates.targets_in(keys, max_ts);
        targets.retain(|(position, row)| is_live(deletes, *row, updates.timestamp(*position)));
        all.add(updates, &targets);
    }
    let mut file = FileBuilder::default();
    file.add(&all, |_, row, ts| (ts <= at).then_some(row))?;
    file.finish()
}

/// What becomes of the updates of a segment whose rows are written to a new one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Folding {
    pub(crate) updates: UpdatedRows,
    /// The updates up to this timestamp are **folded**: the new columns have their values.
    pub(crate) folded_until: Timestamp,
    /// Later updates up to this timestamp go into the new Updates file.
    pub(crate) kept_until: Timestamp,
    /// Whether the schema of the new segment may be older than an updated field. Otherwise a field that
    /// it lacks was dropped.
    pub(crate) has_newer_fields: bool,
}

impl Folding {
    /// The timestamp of the last folded update. A read of an earlier one would get wrong values.
    pub(crate) fn last_folded(&self) -> Timestamp {
        self.updates
            .last_update(&self.updates.fields(), self.folded_until)
    }

    /// Adds the updates that are not folded to `file`. `new_row` gives the number that a row has in the
    /// new segment, if it is there.
    pub(crate) fn keep(
        &self,
        file: &mut FileBuilder,
        schema: &CollectionSchema,
        new_row: impl Fn(u32) -> Option<u32>,
    ) -> Result<(), SegmentError> {
        file.add(&self.updates, |field, row, ts| {
            let is_kept = match schema.field_by_id(field) {
                Some(_) => ts > self.folded_until,
                None => self.has_newer_fields,
            };
            (is_kept && ts <= self.kept_until).then(|| new_row(row))?
        })
    }
}
