//! Hashes of rows, and sums of them that do not depend on how rows are divided into segments.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use arrow_array::{Array, RecordBatch, cast::AsArray, downcast_primitive_array};
use arrow_buffer::ToByteSlice;
use arrow_schema::DataType as Arrow;
use holdfast_types::{CollectionSchema, Failure, Namespace, PartitionId, Pk, PkList};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Keys are divided into this many buckets.
pub(super) const BUCKETS: u64 = 4_096;

/// What a site says about the rows of a collection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Digest {
    pub(super) rows: u64,
    /// The sum of the hashes in each bucket that has rows.
    pub(super) sums: BTreeMap<u16, u64>,
    /// The same for each key of the buckets that are listed.
    pub(super) keys: BTreeMap<String, u64>,
}

impl Digest {
    /// Adds rows of a partition, whose first column has the keys. `namespaced` is the schema, if
    /// those are stored keys.
    pub(super) fn add(
        &mut self,
        rows: &RecordBatch,
        partition: PartitionId,
        namespaced: Option<&CollectionSchema>,
        listed: &BTreeSet<u16>,
    ) -> Result<(), Failure> {
        let keys = PkList::from_array(&**rows.column(0));
        let keys = keys.ok_or_else(|| Failure::internal("the first column has no keys"))?;
        let mut bytes = Vec::new();
        for (row, key) in keys.iter().enumerate() {
            bytes.clear();
            for column in rows.columns() {
                append(&mut bytes, &**column, row..row + 1)?;
            }
            let hash = xxh3_64_with_seed(&bytes, partition.0.cast_unsigned());
            // The low bits choose the shard.
            let bucket = ((key.stable_hash() >> 16) % BUCKETS) as u16;
            let add = |sum: &mut u64| *sum = sum.wrapping_add(hash);
            add(self.sums.entry(bucket).or_default());
            if listed.contains(&bucket) {
                let shown = match namespaced.zip(Namespace::of_key(&key)) {
                    Some((schema, namespace)) => format!(
                        "{} of namespace {:?}",
                        literal(&schema.client_key(&key)?),
                        namespace.name()
                    ),
                    None => literal(&key),
                };
                add(self.keys.entry(shown).or_default());
            }
            self.rows += 1;
        }
        Ok(())
    }
}

fn literal(key: &Pk) -> String {
    match key {
        Pk::Int(number) => number.to_string(),
        Pk::Str(text) => format!("{text:?}"),
    }
}

/// Appends values so that equal ones have equal bytes, whatever is stored behind a null.
fn append(out: &mut Vec<u8>, column: &dyn Array, rows: Range<usize>) -> Result<(), Failure> {
    // The elements of a list are never null, so only a single value can be.
    if rows.len() == 1 && column.is_null(rows.start) {
        out.push(0);
        return Ok(());
    }
    out.push(1);
    out.extend((rows.len() as u64).to_le_bytes());
    let mut sized = |bytes: &[u8]| {
        out.extend((bytes.len() as u64).to_le_bytes());
        out.extend(bytes);
    };
    downcast_primitive_array!(
        column => sized(column.values()[rows].to_byte_slice()),
        Arrow::Boolean => rows.for_each(|i| sized(&[column.as_boolean().value(i).into()])),
        Arrow::Utf8 => rows.for_each(|i| sized(column.as_string::<i32>().value(i).as_bytes())),
        Arrow::Binary => rows.for_each(|i| sized(column.as_binary::<i32>().value(i))),
        Arrow::FixedSizeBinary(_) => {
            rows.for_each(|i| sized(column.as_fixed_size_binary().value(i)));
        }
        Arrow::List(_) => {
            for items in rows.map(|i| column.as_list::<i32>().value(i)) {
                append(out, &*items, 0..items.len())?;
            }
        }
        Arrow::FixedSizeList(..) => {
            for items in rows.map(|i| column.as_fixed_size_list().value(i)) {
                append(out, &*items, 0..items.len())?;
            }
        }
        other => return Err(Failure::internal(format!("no field has the layout {other}")))
    );
    Ok(())
}
