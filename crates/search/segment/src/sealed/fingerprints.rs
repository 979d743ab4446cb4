//! Finds the rows with some values of a `VarChar` partition key, without comparing every text.
//!
//! A mixed segment has the rows of many tenants, who take turns too quickly for the cache of filters.
//! So the first such filter notes 16 bits of the hash of each row's text, and later ones scan those.

use std::sync::OnceLock;

use arrow_array::{Array, StringArray, cast::AsArray};
use holdfast_expr::Predicate;
use holdfast_index::BitSet;
use holdfast_types::{CollectionSchema, DataType, FieldId, Value};

use super::{Core, Scalars};

/// With fewer rows, comparing their texts adds little to a search.
const ROWS_MIN: usize = 8_192;
/// Each value takes a scan, so more of them are looked up row by row.
const VALUES_MAX: usize = 8;
/// Fingerprints that are compared at once.
const BLOCK: usize = 32;

/// The fingerprint of each row, once a filter has needed them.
#[derive(Debug, Default)]
pub(super) struct Fingerprints(OnceLock<Vec<u16>>);

impl Core {
    /// The memory that the fingerprints may take.
    pub(super) fn fingerprint_bytes_max(&self) -> usize {
        let key = self.fingerprinted(&self.read_schema.get());
        key.map_or(0, |_| self.keys.len() * size_of::<u16>())
    }

    /// The rows for which a condition is true, if it only names values of the partition key.
    pub(super) fn rows_by_fingerprints(&self, condition: &Predicate) -> Option<BitSet> {
        if !matches!(condition, Predicate::Compare { .. } | Predicate::In { .. }) {
            return None;
        }
        let schema = self.read_schema.get();
        let key = self.fingerprinted(&schema)?;
        let values = condition.equal_values(key);
        let values = values.filter(|values| values.len() <= VALUES_MAX)?;
        let values: Vec<&str> = values.iter().map(Value::as_str).collect::<Option<_>>()?;
        let columns = self.scalars.columns(&schema, key).ok()?;
        let columns: Option<Vec<&StringArray>> =
            columns.iter().map(|c| c.as_string_opt::<i32>()).collect();
        let columns = columns?;
        let all = self.fingerprints.0.get_or_init(|| {
            let mut all = Vec::with_capacity(self.keys.len());
            for column in &columns {
                all.extend((0..column.len()).map(|row| fingerprint(column.value(row))));
            }
            all
        });
        let (mut rows, mut base) = (BitSet::new(self.keys.len()), 0);
        for column in columns {
            for value in &values {
                let own = &all[base..base + column.len()];
                for_each_equal(own, fingerprint(value), |row| {
                    if column.value(row) == *value {
                        rows.set(base + row);
                    }
                });
            }
            base += column.len();
        }
        Some(rows)
    }

    /// The partition key, if this segment keeps fingerprints of it.
    fn fingerprinted(&self, schema: &CollectionSchema) -> Option<FieldId> {
        let is_worthwhile =
            self.keys.len() >= ROWS_MIN && matches!(self.scalars, Scalars::Whole(_));
        let key = schema.partition_key().filter(|_| is_worthwhile)?;
        (key.data_type == DataType::VarChar).then_some(key.id)
    }
}

fn fingerprint(text: &str) -> u16 {
    crc32c::crc32c(text.as_bytes()) as u16
}

/// Calls `found` with each position of `wanted`.
fn for_each_equal(all: &[u16], wanted: u16, mut found: impl FnMut(usize)) {
    for (block, fingerprints) in all.chunks(BLOCK).enumerate() {
        // Without a branch, so that the compiler compares many at a time.
        let equal: u16 = fingerprints.iter().map(|it| u16::from(*it == wanted)).sum();
        let positions = (block * BLOCK..).zip(fingerprints);
        let positions = positions.filter(|(_, it)| **it == wanted);
        positions.take(equal.into()).for_each(|(at, _)| found(at));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{Int64Array, RecordBatch};
    use holdfast_index::Cancel;
    use holdfast_types::{FieldSchema, Lsn, Timestamp, columns};

    use super::*;
    use crate::fixture::{ID, field, growing, open, predicate, schema_of};

    #[test]
    fn the_rows_of_a_value_are_found_although_another_has_its_fingerprint() {
        let mut others = (0_u64..).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string());
        let twin = others.find(|text| fingerprint(text) == fingerprint("a"));
        let tenants = ["a", &twin.unwrap(), "b", "", "c"];
        let key = FieldSchema {
            is_partition_key: true,
            ..field(101, "t", DataType::VarChar)
        };
        let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), key]);
        let count = ROWS_MIN + 7;
        let ids = Int64Array::from_iter_values(0..count as i64);
        let texts = StringArray::from_iter_values((0..count).map(|row| tenants[row % 5]));
        let batch = RecordBatch::try_new(
            columns::row_schema(&schema),
            vec![Arc::new(ids), Arc::new(texts)],
        );
        let fresh = growing(&schema, 1);
        fresh.append(&batch.unwrap(), Timestamp(1), Lsn(1)).unwrap();
        let segment = open(&schema, 1, fresh.seal(&Cancel::new()).unwrap());
        let rows = |filter: &str| {
            let rows = segment
                .core
                .rows_by_fingerprints(&predicate(&schema, filter));
            rows.map(|rows| rows.ones().collect::<Vec<usize>>())
        };
        let of = |own: &[usize]| (0..count).filter(|row| own.contains(&(row % 5))).collect();
        assert_eq!(rows(r#"t == "a""#), Some(of(&[0])));
        assert_eq!(rows(r#"t in ["", "b", "absent"]"#), Some(of(&[2, 3])));
        for other in [
            r#"t != "a""#,
            r#"t > "a""#,
            r#"t not in ["a", "b"]"#,
            "id == 1",
        ] {
            assert_eq!(rows(other), None, "{other}");
        }
    }
}
