//! A record that is ready for the log, except for its timestamp.

use std::borrow::Borrow;

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_crypto::DataKey;
use holdfast_proto::persisted::record as pb;
use holdfast_types::{CollectionId, FieldId, Namespace, PkList, Timestamp};
use prost::Message;

use super::{
    EncodedRows, ImportRecord, Receipt, WritePart,
    encrypted::{self, TimestampSigner},
};

/// Stands for the timestamp until it is known. It must not be 0, which protobuf leaves out.
pub(super) const NO_TIMESTAMP: u64 = u64::MAX;

/// How many rows a write changes in each way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteCounts {
    /// The rows that it writes whole.
    pub rows: u64,
    /// The keys that it deletes in parts without rows.
    pub deletes: u64,
    /// The rows that it updates.
    pub updates: u64,
}

impl WriteCounts {
    /// Counts what these parts change.
    #[must_use]
    pub fn of<Rows: Borrow<RecordBatch>>(parts: &[WritePart<Rows>]) -> Self {
        let count = |batch: &Rows| batch.borrow().num_rows() as u64;
        let mut counts = Self::default();
        for part in parts {
            match &part.rows {
                Some(rows) => counts.rows += count(rows),
                None => counts.deletes += part.deletes.as_ref().map_or(0, PkList::len) as u64,
            }
            counts.updates += part.updates.as_ref().map_or(0, count);
        }
        counts
    }
}

/// An encoded record without its timestamp.
///
/// A record gets its timestamp in the critical section that orders writes. So that little is done
/// there, everything else is encoded before.
#[derive(Clone, Debug)]
pub struct EncodedRecord {
    bytes: Vec<u8>,
    /// Where the eight bytes of the timestamp are.
    timestamp_at: usize,
    counts: WriteCounts,
    /// Authenticates the timestamp of an encrypted record. `None` if the record is not encrypted.
    signer: Option<Box<TimestampSigner>>,
}

impl EncodedRecord {
    /// Encodes a write. `request` is its client and sequence number, if it has them.
    ///
    /// Costs one copy of the encoded rows.
    #[must_use]
    pub fn write(
        collection: CollectionId,
        request: Option<(u64, u64)>,
        parts: &[WritePart],
    ) -> Self {
        Self::write_with(collection, request, None, None, parts, None)
    }

    /// Like [`Self::write`], for a write that may have an idempotency key, drop a namespace, or be
    /// [encrypted](Self::encrypted).
    #[must_use]
    pub fn write_with(
        collection: CollectionId,
        request: Option<(u64, u64)>,
        receipt: Option<Receipt>,
        dropped_namespace: Option<&Namespace>,
        parts: &[WritePart],
        encryption: Option<(&DataKey, FieldId)>,
    ) -> Self {
        let counts = WriteCounts::of(parts);
        let bytes =
            |rows: &Option<EncodedRows>| rows.as_ref().map_or_default(|it| it.bytes().clone());
        let parts = parts.iter().map(|part| pb::Part {
            shard: part.shard,
            partition: part.partition.0,
            rows: bytes(&part.rows),
            updates: bytes(&part.updates),
            deletes: part.deletes.as_ref().map(encode_keys),
            delete_partition: None,
        });
        let body = pb::record::Body::Write(pb::Write {
            ts: NO_TIMESTAMP,
            collection: collection.0,
            client: request.map(|(client, _)| client),
            sequence: request.map(|(_, sequence)| sequence),
            parts: parts.collect(),
            receipt: receipt.map(|it| pb::Receipt {
                fingerprint: it.fingerprint,
                first_key: it.first_key,
                found: it.found,
            }),
            dropped_namespace: dropped_namespace.map(|it| it.name().to_owned()),
        });
        Self::encode(&pb::Record { body: Some(body) }, counts, encryption)
    }

    /// Encodes an import. `import.ts` is ignored, because the timestamp is set later.
    #[must_use]
    pub fn import(import: &ImportRecord) -> Self {
        let parts = import.parts.iter().map(|part| pb::ImportPart {
            shard: part.shard,
            partition: part.partition.0,
            keys: Some(encode_keys(&part.keys)),
            segments: part.segments.clone(),
        });
        Self::new(pb::record::Body::Import(pb::Import {
            ts: NO_TIMESTAMP,
            collection: import.collection.0,
            client: import.request.map(|(client, _)| client),
            sequence: import.request.map(|(_, sequence)| sequence),
            parts: parts.collect(),
        }))
    }

    /// The record that removes all rows of a collection written so far.
    #[must_use]
    pub fn truncate(collection: CollectionId, request: Option<u64>) -> Self {
        Self::new(pb::record::Body::Truncate(pb::Truncate {
            ts: NO_TIMESTAMP,
            collection: collection.0,
            request,
        }))
    }

    /// Encrypts a write or an import with `key`, or returns it unchanged if `key` is `None`.
    /// `next_field` is the collection's next unused field id.
    #[must_use]
    pub fn encrypted(self, key: Option<&DataKey>, next_field: FieldId) -> Self {
        let Some(key) = key else {
            return self;
        };
        let plain = pb::Record::decode(Bytes::from(self.bytes));
        let plain = plain.unwrap_or_else(|_| unreachable!("this process has encoded it"));
        Self::encode(&plain, self.counts, Some((key, next_field)))
    }

    fn new(body: pb::record::Body) -> Self {
        Self::encode(
            &pb::Record { body: Some(body) },
            WriteCounts::default(),
            None,
        )
    }

    fn encode(
        record: &pb::Record,
        counts: WriteCounts,
        encryption: Option<(&DataKey, FieldId)>,
    ) -> Self {
        let (bytes, signer) = match encryption {
            None => (record.encode_to_vec(), None),
            Some((key, next_field)) => {
                let (bytes, signer) = encrypted::encrypt(key, record, counts, next_field);
                (bytes, Some(Box::new(signer)))
            }
        };
        // The timestamp is the body's first field. Before it come the body's tag, the body's length
        // as a varint, and the field's tag.
        let more = |byte: &&u8| **byte >= 0x80;
        let length = 1 + bytes[1..].iter().take_while(more).count();
        let timestamp_at = 1 + length + 1;
        assert!(
            bytes[timestamp_at..].starts_with(&NO_TIMESTAMP.to_le_bytes()),
            "the timestamp is the first field of every record"
        );
        Self {
            bytes,
            timestamp_at,
            counts,
            signer,
        }
    }

    /// Size of the record in the log.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a record is never empty")]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Fills in the timestamp and returns the payload for the log. Copies nothing.
    #[must_use]
    pub fn with_timestamp(mut self, ts: Timestamp) -> Bytes {
        self.bytes[self.timestamp_at..][..size_of::<u64>()].copy_from_slice(&ts.0.to_le_bytes());
        if let Some(signer) = &self.signer {
            // The signature is the field after the timestamp. Skip its tag and its length.
            let at = self.timestamp_at + size_of::<u64>() + 2;
            let tag = signer.tag(ts);
            self.bytes[at..][..tag.len()].copy_from_slice(&tag);
        }
        self.bytes.into()
    }
}

fn encode_keys(keys: &PkList) -> pb::Keys {
    let keys = match keys {
        PkList::Int(keys) => pb::keys::Keys::Ints(pb::IntKeys { keys: keys.clone() }),
        PkList::Str(keys) => pb::keys::Keys::Strings(pb::StringKeys {
            keys: keys.iter().map(|k| k.to_string()).collect(),
        }),
    };
    pb::Keys { keys: Some(keys) }
}
