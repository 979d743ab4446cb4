//! Leaves a segment out of a read if the ranges of its keys or fields show that no row can pass.
//!
//! The range of a field is computed when a filter first needs it. It covers deleted rows too. A field
//! with updates has no range.

use std::sync::Arc;

use holdfast_expr::Predicate;
use holdfast_types::{CollectionSchema, FieldId, Pk, Value};
use parking_lot::Mutex;

use super::{Core, SealedSegment};
use crate::{
    QuerySpec,
    file::bloom,
    filter::ranges::{self, ValueRange},
};

/// Maximum size of a column that is fetched from the bucket just to compute its minimum and
/// maximum.
const COLUMN_BYTES_MAX: usize = 32 << 20;

/// The ranges that were computed, each with its field and the version of the schema. Rows that are
/// older than a field have its default value, which is part of the schema.
#[derive(Debug, Default)]
pub(super) struct Ranges(Mutex<Vec<(FieldId, i32, Arc<ValueRange>)>>);

impl SealedSegment {
    /// Whether no row can pass the filter, by the ranges that earlier reads have computed. Reads no
    /// rows, and takes microseconds.
    #[must_use]
    pub fn is_ruled_out(&self, filter: &Predicate) -> bool {
        let schema = self.schema();
        ranges::rules_out(filter, &|field| self.core.known_range(&schema, field))
    }

    /// Whether each segment may have one of the keys whose stable hashes these are. Asks only the Bloom
    /// filters. `None` stands for a segment that is not open, and may have any key.
    #[must_use]
    pub fn may_have_keys(segments: &[Option<&Self>], hashes: &[u64]) -> Vec<bool> {
        let filters: Vec<&[u8]> = segments
            .iter()
            .map(|segment| segment.map_or(&[][..], |it| it.core.keys.bloom()))
            .collect();
        let mut answers = vec![false; segments.len()];
        for hash in hashes {
            for (answer, may_have) in answers
                .iter_mut()
                .zip(bloom::each_may_contain(&filters, *hash))
            {
                *answer |= may_have;
            }
        }
        answers
    }
}

impl Core {
    /// Whether no row can pass the filter. Computes the ranges that this takes.
    pub(super) fn rules_out(&self, filter: &Predicate) -> bool {
        let schema = self.read_schema.get();
        ranges::rules_out(filter, &|field| {
            self.known_range(&schema, field)
                .or_else(|| self.compute_range(&schema, field))
        })
    }

    /// Whether no row can match the query.
    pub(super) fn rules_out_query(&self, spec: &QuerySpec) -> bool {
        let min = &self.stats.pk_min;
        let max = &self.stats.pk_max;
        let is_outside =
            |key: Pk| key < *min || key > *max || !self.keys.may_contain(key.stable_hash());
        spec.after.as_ref().is_some_and(|after| after >= max)
            || (spec.keys.as_ref()).is_some_and(|keys| keys.iter().all(is_outside))
            || (spec.filter.as_ref()).is_some_and(|filter| self.rules_out(filter))
    }

    fn known_range(&self, schema: &CollectionSchema, field: FieldId) -> Option<Arc<ValueRange>> {
        if field == schema.primary().id {
            return Some(key_range(&self.stats.pk_min, &self.stats.pk_max));
        }
        if self.updates.has_field(field) {
            return None;
        }
        let ranges = self.ranges.0.lock();
        let mut ranges = ranges.iter();
        let found = ranges.find(|(id, version, _)| (*id, *version) == (field, schema.version));
        found.map(|(.., range)| Arc::clone(range))
    }

    /// Computes a field's value range. `None` if the field can't be read; evaluating the filter
    /// then reports why, or requests the missing blocks.
    fn compute_range(&self, schema: &CollectionSchema, field: FieldId) -> Option<Arc<ValueRange>> {
        if self.scalars.bytes_to_read(field) > COLUMN_BYTES_MAX
            || self.compressed.get(field).is_some()
            || self.updates.has_field(field)
        {
            return None;
        }
        let columns = self.scalars.columns(schema, field).ok()?;
        let range = Arc::new(ValueRange::of(&columns).ok()?);
        let mut ranges = self.ranges.0.lock();
        ranges.retain(|(id, ..)| *id != field);
        ranges.push((field, schema.version, Arc::clone(&range)));
        Some(range)
    }
}

/// Whether no row can pass the filter if its primary key is between `min` and `max`.
#[must_use]
pub fn rules_out_keys(filter: &Predicate, primary: FieldId, min: &Pk, max: &Pk) -> bool {
    ranges::rules_out(filter, &|field| {
        (field == primary).then(|| key_range(min, max))
    })
}

fn key_range(min: &Pk, max: &Pk) -> Arc<ValueRange> {
    let value = |key: &Pk| match key {
        Pk::Int(i) => Value::Int(*i),
        Pk::Str(s) => Value::Str(s.to_string()),
    };
    Arc::new(ValueRange::between(value(min), value(max)))
}
