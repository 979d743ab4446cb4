//! The updates of one segment, and the values that its rows have with them at a timestamp.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Release},
        },
    },
};

use ahash::HashMap;
use arrow_array::{Array, ArrayRef, Int64Array, StringArray, UInt64Array, builder::StringBuilder};
use arrow_select::interleave::interleave;
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::BitSet;
use holdfast_types::{FieldId, Timestamp, TtlCutoff, schema::TIMESTAMP_FIELD};
use parking_lot::{RwLock, RwLockReadGuard};

use super::{
    NewValues, Updates,
    filtering::StoredValues,
    history::{History, Place},
    layers::Layers,
    patch,
};
use crate::{SegmentError, error::both, fields::downcast};

pub(super) type Histories = BTreeMap<FieldId, History>;

/// The updates of a segment's rows. A clone shares them. There may be any number of readers while
/// updates are added: a read at a timestamp begins after all updates up to it were added.
#[derive(Clone, Debug, Default)]
pub(crate) struct UpdatedRows {
    shared: Arc<Shared>,
    /// For a slice, the number that its first row has in the segment.
    slice_from: Option<u32>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Lets the reads of a segment without updates pass without the lock.
    is_any: AtomicBool,
    histories: RwLock<Histories>,
    layers: Layers,
}

impl UpdatedRows {
    /// The updates of the rows from `first_row` on, numbered from that row.
    pub(crate) fn slice(&self, first_row: u32) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            slice_from: Some(first_row),
        }
    }

    fn first_row(&self) -> u32 {
        self.slice_from.unwrap_or(0)
    }

    /// The layers of the segment. A slice lasts for one read, and has none.
    pub(super) fn layers(&self) -> Option<&Layers> {
        self.slice_from.is_none().then_some(&self.shared.layers)
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.shared.is_any.load(Acquire)
    }

    /// The histories, unless there is none.
    pub(super) fn read(&self) -> Option<RwLockReadGuard<'_, Histories>> {
        (!self.is_empty()).then(|| self.shared.histories.read())
    }

    /// The memory of the updates, in bytes. Layers reserve their own.
    pub(crate) fn bytes(&self) -> usize {
        self.read()
            .map_or(0, |all| all.values().map(History::bytes).sum())
    }

    /// Adds some of `updates`. The rows in `targets` are numbered in the whole segment.
    pub(crate) fn add(&self, updates: &Updates, targets: &[(usize, u32)]) {
        self.add_values(&updates.values, targets);
    }

    pub(super) fn add_values(&self, values: &NewValues, targets: &[(usize, u32)]) {
        if targets.is_empty() {
            return;
        }
        let mut histories = self.shared.histories.write();
        for (field, column) in &values.columns {
            histories
                .entry(*field)
                .or_default()
                .add(column, values, targets);
        }
        histories.retain(|_, history| history.len() > 0);
        self.shared.is_any.store(!histories.is_empty(), Release);
    }

    /// Whether any row has an update of this field.
    pub(crate) fn has_field(&self, field: FieldId) -> bool {
        self.read().is_some_and(|all| all.contains_key(&field))
    }

    /// The fields with updates.
    pub(crate) fn fields(&self) -> Vec<FieldId> {
        self.read()
            .map_or_default(|all| all.keys().copied().collect())
    }

    /// The fields whose updates can change what is read by these accesses, ascending.
    pub(crate) fn fields_among<'a>(
        &self,
        accesses: impl Iterator<Item = &'a FieldAccess>,
    ) -> Vec<FieldId> {
        let Some(histories) = self.read() else {
            return Vec::new();
        };
        let is_updated =
            |it: &&FieldAccess| histories.get(&it.field).is_some_and(|of| of.concerns(it));
        let mut fields = Vec::from_iter(accesses.filter(is_updated).map(|it| it.field));
        fields.sort_unstable();
        fields.dedup();
        fields
    }

    /// The fields whose updates can change the result of a filter, ascending.
    pub(crate) fn fields_read_by(&self, filter: &Predicate) -> Vec<FieldId> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut accesses = Vec::new();
        filter.visit_accesses(&mut |access| accesses.push(access));
        self.fields_among(accesses.into_iter())
    }

    /// Calls `visit` with the history of each of `fields` that has one.
    fn each_history(&self, fields: &[FieldId], visit: impl FnMut(&History)) {
        if let Some(histories) = self.read() {
            fields
                .iter()
                .filter_map(|id| histories.get(id))
                .for_each(visit);
        }
    }

    /// The timestamp of the last update of one of `fields` up to `at`. Zero if there is none.
    pub(crate) fn last_update(&self, fields: &[FieldId], at: Timestamp) -> Timestamp {
        let mut last = Timestamp::ZERO;
        self.each_history(fields, |history| {
            let own = history.between(..=at).next_back();
            last = last.max(own.map_or_default(|(ts, _)| ts));
        });
        last
    }

    /// The rows, among the first `rows`, of which one of `fields` was updated after the earlier of two
    /// timestamps and up to the later one.
    pub(crate) fn rows_between(
        &self,
        fields: &[FieldId],
        (a, b): (Timestamp, Timestamp),
        rows: usize,
    ) -> BitSet {
        let timestamps = (Bound::Excluded(a.min(b)), Bound::Included(a.max(b)));
        let mut bits = BitSet::new(rows);
        self.each_history(fields, |history| {
            for (_, row) in history.between(timestamps) {
                let own = row.checked_sub(self.first_row()).map(|row| row as usize);
                if let Some(row) = own.filter(|row| *row < rows) {
                    bits.set(row);
                }
            }
        });
        bits
    }

    /// Whether updates can change which rows have expired by a cutoff.
    pub(crate) fn concern_expiry(&self, cutoff: TtlCutoff) -> bool {
        (cutoff.written.is_some() && !self.is_empty())
            || cutoff.field.is_some_and(|(field, _)| self.has_field(field))
    }

    /// Corrects `unexpired`, which has those of `rows` that have not expired by their stored values,
    /// to the values that they have at `at`.
    pub(crate) fn correct_expiry(
        &self,
        (cutoff, at): (TtlCutoff, Timestamp),
        rows: &BitSet,
        unexpired: &mut BitSet,
        stored: StoredValues<'_>,
    ) -> Result<(), SegmentError> {
        // A row's age only gets shorter by an update, but its time of expiry may move either way.
        let mut doubtful = self.changed_among(&self.fields(), rows);
        doubtful.and_not(unexpired);
        if let Some((field, _)) = cutoff.field {
            doubtful.or(&self.changed_among(&[field], rows));
        }
        let doubtful = Vec::from_iter(doubtful.ones().map(|row| row as u32));
        let gather = |field| self.gather(field, &doubtful, at, |rows| stored(field, rows));
        let times = cutoff.field.map(|(field, _)| gather(field)).transpose();
        let (written, times) = both(gather(TIMESTAMP_FIELD), times)?;
        let written: &UInt64Array = downcast(&*written)?;
        let times: Option<&Int64Array> = times.as_deref().map(downcast).transpose()?;
        for (at, row) in doubtful.iter().enumerate() {
            let is_old = cutoff.written >= Some(Timestamp(written.value(at)));
            let is_due = (times.zip(cutoff.field))
                .is_some_and(|(times, (_, now))| times.is_valid(at) && times.value(at) <= now);
            if is_old || is_due {
                unexpired.clear(*row as usize);
            } else {
                unexpired.set(*row as usize);
            }
        }
        Ok(())
    }

    /// Those of `rows` that have an update of one of `fields`, at any timestamp.
    pub(crate) fn changed_among(&self, fields: &[FieldId], rows: &BitSet) -> BitSet {
        let mut words = vec![0_u64; rows.words().len()];
        self.each_history(fields, |history| match self.slice_from {
            None => {
                (words.iter_mut().zip(history.changed_words())).for_each(|(all, own)| *all |= own);
            }
            Some(first) => {
                for row in rows.ones().filter(|row| history.has(first + *row as u32)) {
                    words[row / 64] |= 1 << (row % 64);
                }
            }
        });
        let mut changed = BitSet::from_words(words, rows.len());
        changed.and(rows);
        changed
    }

    /// Moves the rows with an update of one of `fields` out of `rows`. `None` without such fields.
    pub(crate) fn take_changed(&self, fields: &[FieldId], rows: &mut BitSet) -> Option<BitSet> {
        let changed = (!fields.is_empty()).then(|| self.changed_among(fields, rows))?;
        rows.and_not(&changed);
        Some(changed)
    }

    /// An estimate from above of the length of a row's text, which is `stored` without updates.
    pub(crate) fn text_bytes(&self, field: FieldId, row: u32, stored: u64) -> u64 {
        let mut bytes = stored;
        self.each_history(&[field], |history| {
            if history.has(self.first_row() + row) {
                bytes += history.text_bytes_max() as u64;
            }
        });
        bytes
    }

    /// The values that some rows have at `at` in a field, or their timestamps. `stored` returns the
    /// values of rows without their updates.
    pub(crate) fn gather(
        &self,
        field: FieldId,
        rows: &[u32],
        at: Timestamp,
        stored: impl FnOnce(&[u32]) -> Result<ArrayRef, SegmentError>,
    ) -> Result<ArrayRef, SegmentError> {
        self.gather_items(field, (rows, Some), at, stored)
    }

    /// Like [`Self::gather`], for items of which only those are rows of this segment for which `row_of`
    /// returns a number.
    pub(crate) fn gather_items<T: Copy>(
        &self,
        field: FieldId,
        (items, row_of): (&[T], impl Fn(T) -> Option<u32>),
        at: Timestamp,
        stored: impl FnOnce(&[T]) -> Result<ArrayRef, SegmentError>,
    ) -> Result<ArrayRef, SegmentError> {
        let rows = || {
            items
                .iter()
                .map(|item| Some(self.first_row() + row_of(*item)?))
        };
        // The lock is never held while `stored` runs, which may take long.
        let has_keys = self
            .read()
            .and_then(|all| Some(all.get(&field)?.has_keys()));
        match has_keys {
            None if field == TIMESTAMP_FIELD && !self.is_empty() => {
                self.with_timestamps(&stored(items)?, rows(), at)
            }
            None => stored(items),
            Some(true) => self.with_patches(field, &stored(items)?, rows(), at),
            Some(false) => {
                let mut values = Values::default();
                let mut unchanged = Vec::new();
                self.each_history(&[field], |history| {
                    for (item, row) in items.iter().zip(rows()) {
                        match row.and_then(|row| history.latest(row, at).next()) {
                            Some(version) => values.push(history, version.place),
                            None => {
                                values.push_stored(unchanged.len());
                                unchanged.push(*item);
                            }
                        }
                    }
                });
                match unchanged.len() {
                    all if all == items.len() => stored(items),
                    0 => values.finish(None),
                    _ => values.finish(Some(&stored(&unchanged)?)),
                }
            }
        }
    }

    /// The timestamps of rows: each counts as written by its last update.
    fn with_timestamps(
        &self,
        stored: &ArrayRef,
        rows: impl Iterator<Item = Option<u32>>,
        at: Timestamp,
    ) -> Result<ArrayRef, SegmentError> {
        let stored: &UInt64Array = downcast(&**stored)?;
        let histories = self.shared.histories.read();
        let last = |(written, row): (&u64, Option<u32>)| {
            let of_fields = histories.values();
            let versions =
                of_fields.flat_map(|it| row.into_iter().flat_map(|row| it.latest(row, at)));
            versions.fold(*written, |last, version| last.max(version.ts.0))
        };
        let timestamps = stored.values().iter().zip(rows).map(last);
        Ok(Arc::new(UInt64Array::from_iter_values(timestamps)))
    }

    /// The documents of the dynamic field, with their updated keys.
    fn with_patches(
        &self,
        field: FieldId,
        stored: &ArrayRef,
        rows: impl Iterator<Item = Option<u32>>,
        at: Timestamp,
    ) -> Result<ArrayRef, SegmentError> {
        let stored: &StringArray = downcast(&**stored)?;
        let histories = self.shared.histories.read();
        let history = &histories[&field];
        let mut documents = StringBuilder::with_capacity(stored.len(), stored.values().len());
        for (document, row) in stored.iter().zip(rows) {
            let versions = row.into_iter().flat_map(|row| history.latest(row, at));
            let changes = BTreeMap::from_iter(versions.filter_map(|it| history.change(it)));
            if changes.is_empty() {
                documents.append_option(document);
                continue;
            }
            let patched = patch::with_changes(document.unwrap_or("{}"), changes);
            documents.append_value(patched.ok_or_else(|| {
                SegmentError::Internal(format!("a value of field {field} is no JSON object"))
            })?);
        }
        Ok(Arc::new(documents.finish()))
    }
}

/// Collects values from the arrays of a history, and from one array of stored values.
#[derive(Default)]
pub(super) struct Values {
    arrays: Vec<ArrayRef>,
    /// The position in `arrays` of each array of the history that is there.
    known: HashMap<u32, usize>,
    /// For each value, its array and its position there. `usize::MAX` stands for the stored values.
    addresses: Vec<(usize, usize)>,
}

impl Values {
    pub(super) fn push(&mut self, history: &History, place: Place) {
        let array = *self.known.entry(place.array).or_insert_with(|| {
            self.arrays.push(Arc::clone(history.array(place.array)));
            self.arrays.len() - 1
        });
        self.addresses.push((array, place.position as usize));
    }

    fn push_stored(&mut self, position: usize) {
        self.addresses.push((usize::MAX, position));
    }

    pub(super) fn finish(mut self, stored: Option<&ArrayRef>) -> Result<ArrayRef, SegmentError> {
        for (array, _) in &mut self.addresses {
            *array = self.arrays.len().min(*array);
        }
        let arrays = self.arrays.iter().chain(stored);
        let arrays: Vec<&dyn Array> = arrays.map(|it| &**it).collect();
        Ok(interleave(&arrays, &self.addresses)?)
    }
}
