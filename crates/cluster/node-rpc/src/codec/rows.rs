//! Wire conversions for rows, keys and row references.

use arrow_array::RecordBatch;
use holdfast_node_api::write::EncodedRows;
use holdfast_proto::{batch, internal::node as pb};
use holdfast_segment::{Holder, RowRef, Rows};
use holdfast_types::{Failure, Pk, PkList, RowIdx, SegmentId};

use super::{Malformed, WireMessage, present};

/// The shard number that marks a flushed row in a list that also has fresh rows.
const FLUSHED: u32 = u32::MAX;

impl WireMessage for RecordBatch {
    type Wire = pb::Rows;

    fn into_wire(self) -> Result<pb::Rows, Failure> {
        let batch = batch::to_bytes(&self)
            .map_err(|e| Failure::internal(format!("rows cannot be sent: {e}")))?;
        Ok(pb::Rows {
            batch,
            is_cut: false,
        })
    }

    fn from_wire(pb::Rows { batch, is_cut: _ }: pb::Rows) -> Result<Self, Malformed> {
        batch::from_bytes(batch).map_err(|e| Malformed::new("batch", e.to_string()))
    }
}

/// Rows of a write. They are sent in the form in which they are logged.
impl WireMessage for EncodedRows {
    type Wire = pb::Rows;

    fn into_wire(self) -> Result<pb::Rows, Failure> {
        Ok(pb::Rows {
            batch: self.into_bytes(),
            is_cut: false,
        })
    }

    fn from_wire(pb::Rows { batch, is_cut: _ }: pb::Rows) -> Result<Self, Malformed> {
        Self::decode(batch).map_err(|e| Malformed::new("batch", e.to_string()))
    }
}

impl WireMessage for Rows {
    type Wire = pb::Rows;

    fn into_wire(self) -> Result<pb::Rows, Failure> {
        let rows = self.batch.into_wire()?;
        Ok(pb::Rows {
            is_cut: self.is_cut,
            ..rows
        })
    }

    fn from_wire(wire: pb::Rows) -> Result<Self, Malformed> {
        Ok(Self {
            is_cut: wire.is_cut,
            batch: RecordBatch::from_wire(wire)?,
        })
    }
}

impl WireMessage for Pk {
    type Wire = pb::Key;

    fn into_wire(self) -> Result<pb::Key, Failure> {
        let key = match self {
            Self::Int(int) => pb::key::Key::Int(int),
            Self::Str(string) => pb::key::Key::String(string.into_string()),
        };
        Ok(pb::Key { key: Some(key) })
    }

    fn from_wire(pb::Key { key }: pb::Key) -> Result<Self, Malformed> {
        Ok(match present("key", key)? {
            pb::key::Key::Int(int) => Self::Int(int),
            pb::key::Key::String(string) => Self::Str(string.into_boxed_str()),
        })
    }
}

impl WireMessage for PkList {
    type Wire = pb::Keys;

    fn into_wire(self) -> Result<pb::Keys, Failure> {
        let keys = match self {
            Self::Int(keys) => pb::keys::Keys::Ints(pb::IntKeys { keys }),
            Self::Str(keys) => pb::keys::Keys::Strings(pb::StringKeys {
                keys: keys.into_iter().map(String::from).collect(),
            }),
        };
        Ok(pb::Keys { keys: Some(keys) })
    }

    fn from_wire(pb::Keys { keys }: pb::Keys) -> Result<Self, Malformed> {
        Ok(match present("keys", keys)? {
            pb::keys::Keys::Ints(pb::IntKeys { keys }) => Self::Int(keys),
            pb::keys::Keys::Strings(pb::StringKeys { keys }) => {
                Self::Str(keys.into_iter().map(String::into_boxed_str).collect())
            }
        })
    }
}

impl WireMessage for Vec<RowRef> {
    type Wire = pb::RowRefs;

    fn into_wire(self) -> Result<pb::RowRefs, Failure> {
        let shard = |row: &RowRef| match row.holder {
            Holder::StreamNode { shard } => shard,
            Holder::QueryNode => FLUSHED,
        };
        let shards = if self.iter().all(|row| row.holder == Holder::QueryNode) {
            Vec::new()
        } else {
            self.iter().map(shard).collect()
        };
        Ok(pb::RowRefs {
            segments: self.iter().map(|r| r.segment.0).collect(),
            rows: self.iter().map(|r| r.row.0).collect(),
            shards,
        })
    }

    fn from_wire(wire: pb::RowRefs) -> Result<Self, Malformed> {
        let pb::RowRefs {
            segments,
            rows,
            shards,
        } = wire;
        if segments.len() != rows.len() {
            return Err(Malformed::new("rows", "not one for each segment"));
        }
        if !shards.is_empty() && shards.len() != rows.len() {
            return Err(Malformed::new("shards", "not one for each row"));
        }
        let holders = shards
            .into_iter()
            .map(|shard| match shard {
                FLUSHED => Holder::QueryNode,
                shard => Holder::StreamNode { shard },
            })
            .chain(std::iter::repeat(Holder::QueryNode));
        let refs = segments.into_iter().zip(rows).zip(holders);
        Ok(refs
            .map(|((segment, row), holder)| RowRef {
                segment: SegmentId(segment),
                row: RowIdx(row),
                holder,
            })
            .collect())
    }
}
