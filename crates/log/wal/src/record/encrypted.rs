//! Records of encrypted databases. `docs/formats/wal.md` describes the bytes.
//!
//! Databases share channels, so each record is encrypted by itself. What is needed to order, copy
//! and park it stays readable, and is authenticated when the record is decrypted.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_crypto::{DataKey, HEADER_BYTES, Header, KeyId, TAG_BYTES};
use holdfast_proto::persisted::record::{self as pb, record::Body};
use holdfast_types::{CollectionId, FieldId, PartitionId, ShardId, Timestamp};
use prost::{Message, encode_length_delimiter, length_delimiter_len};

use super::{
    Receipt, Record, RecordError, WriteCounts, decode_receipt, encoded::NO_TIMESTAMP,
    without_changes,
};

/// The first byte of an encrypted write: field 6 of `Record`.
const WRITE_TAG: u8 = 0x32;
/// The first byte of an encrypted import: field 7 of `Record`.
const IMPORT_TAG: u8 = 0x3a;
/// The tag of `record` in `Encrypted`, which is written last.
const RECORD_TAG: u8 = 0x6a;

/// An encrypted write or import. Its timestamp, collection and shards are readable without the key.
#[derive(Clone, Debug)]
pub struct EncryptedRecord {
    key: KeyId,
    message: Box<pb::Encrypted>,
}

/// The receipt of an [`EncryptedRecord`]. It is small, so it can wait in memory for its key.
#[derive(Clone, Debug)]
pub struct EncryptedReceipt {
    /// The id of the key that decrypts the receipt.
    pub key: KeyId,
    associated: Vec<u8>,
    ciphertext: Vec<u8>,
}

/// Binds a timestamp to one encrypted record, at a cost that does not depend on its size.
#[derive(Clone, Debug)]
pub(super) struct TimestampSigner {
    key: DataKey,
    ciphertext_header: Vec<u8>,
}

impl TimestampSigner {
    pub(super) fn tag(&self, ts: Timestamp) -> Vec<u8> {
        let associated = associated_with_timestamp(ts, &self.ciphertext_header);
        self.key.encrypt(&associated, &[])
    }
}

/// Encrypts a write or an import. Returns the record's bytes and the signer for its timestamp. The
/// rows are copied once.
pub(super) fn encrypt(
    key: &DataKey,
    plain: &pb::Record,
    WriteCounts {
        rows,
        deletes,
        updates,
    }: WriteCounts,
    next_field: FieldId,
) -> (Vec<u8>, TimestampSigner) {
    let mut message = pb::Encrypted {
        ts: NO_TIMESTAMP,
        ts_tag: Bytes::from_static(&[0; HEADER_BYTES + TAG_BYTES]),
        next_field: next_field.0,
        rows,
        deletes,
        updates,
        ..pb::Encrypted::default()
    };
    let mut shards = BTreeSet::new();
    let mut partitions = BTreeSet::new();
    let tag = match &plain.body {
        Some(Body::Write(write)) => {
            message.collection = write.collection;
            message.client = write.client;
            message.sequence = write.sequence;
            for part in &write.parts {
                shards.insert(part.shard);
                partitions.extend((!part.rows.is_empty()).then_some(part.partition));
            }
            if let Some(receipt) = &write.receipt {
                let associated = associated_with_receipt(&message);
                message.receipt = key.encrypt(&associated, &receipt.encode_to_vec()).into();
            }
            WRITE_TAG
        }
        Some(Body::Import(import)) => {
            message.collection = import.collection;
            message.client = import.client;
            message.sequence = import.sequence;
            for part in &import.parts {
                shards.insert(part.shard);
                partitions.insert(part.partition);
                message.segments.extend_from_slice(&part.segments);
            }
            IMPORT_TAG
        }
        _ => unreachable!("only writes and imports are encrypted, and only once"),
    };
    message.shards.extend(shards);
    message.partitions.extend(partitions);

    // The last field is encoded by hand, so that it can be encrypted in place.
    const GROWS: &str = "a Vec grows";
    let ciphertext = HEADER_BYTES + plain.encoded_len() + TAG_BYTES;
    let size = message.encoded_len() + 1 + length_delimiter_len(ciphertext) + ciphertext;
    let mut bytes = Vec::with_capacity(1 + length_delimiter_len(size) + size);
    bytes.push(tag);
    encode_length_delimiter(size, &mut bytes).expect(GROWS);
    message.encode(&mut bytes).expect(GROWS);
    bytes.push(RECORD_TAG);
    encode_length_delimiter(ciphertext, &mut bytes).expect(GROWS);
    let start = bytes.len();
    let associated = associated_with_record(&message);
    key.append_encrypted(&associated, &mut bytes, |out| {
        plain.encode(out).expect(GROWS);
    });
    let signer = TimestampSigner {
        key: key.clone(),
        ciphertext_header: bytes[start..][..HEADER_BYTES].to_vec(),
    };
    (bytes, signer)
}

fn associated_with_record(message: &pb::Encrypted) -> Vec<u8> {
    let readable = pb::Encrypted {
        ts: 0,
        ts_tag: Bytes::new(),
        record: Bytes::new(),
        ..message.clone()
    };
    [&b"record"[..], &readable.encode_to_vec()].concat()
}

fn associated_with_timestamp(ts: Timestamp, ciphertext_header: &[u8]) -> Vec<u8> {
    [&b"timestamp"[..], &ts.0.to_le_bytes(), ciphertext_header].concat()
}

fn associated_with_receipt(message: &pb::Encrypted) -> Vec<u8> {
    let client = message.client();
    let sequence = message.sequence();
    [
        &b"receipt"[..],
        &client.to_le_bytes(),
        &sequence.to_le_bytes(),
    ]
    .concat()
}

impl EncryptedRecord {
    /// Parses an encrypted record without decrypting it. Returns `None` if the payload is not
    /// encrypted, in which case only its first byte is read.
    ///
    /// # Errors
    /// Fails if the record is damaged. Malicious bytes cause an error, not a panic.
    pub fn parse(payload: &Bytes) -> Result<Option<Self>, RecordError> {
        if !payload
            .first()
            .is_some_and(|tag| [WRITE_TAG, IMPORT_TAG].contains(tag))
        {
            return Ok(None);
        }
        let Some(Body::EncryptedWrite(message) | Body::EncryptedImport(message)) =
            pb::Record::decode(payload.clone())?.body
        else {
            return Err(RecordError::UnknownKind);
        };
        Ok(Some(Self {
            key: Header::parse(&message.record)?.key,
            message: Box::new(message),
        }))
    }

    /// Decrypts the record. `key` must be the key that [`Self::key`] names.
    ///
    /// # Errors
    /// Fails if any part of the record was changed.
    pub fn decrypt(&self, key: &DataKey) -> Result<Record, RecordError> {
        let message = &*self.message;
        let associated = associated_with_timestamp(self.ts(), &message.record[..HEADER_BYTES]);
        key.decrypt(&associated, &message.ts_tag)?;
        let plain = key.decrypt(&associated_with_record(message), &message.record)?;
        let mut record = Record::decode(plain.into())?;
        record.set_ts(self.ts());
        Ok(record)
    }

    /// The id of the key that decrypts the record.
    #[must_use]
    pub fn key(&self) -> KeyId {
        self.key
    }

    /// The record's timestamp.
    #[must_use]
    pub fn ts(&self) -> Timestamp {
        Timestamp(self.message.ts)
    }

    /// The collection that the record changes.
    #[must_use]
    pub fn collection(&self) -> CollectionId {
        CollectionId(self.message.collection)
    }

    /// See [`Record::request`].
    #[must_use]
    pub fn request(&self) -> Option<(u64, u64)> {
        self.message.client.zip(self.message.sequence)
    }

    /// The shards that the record changes.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> {
        let collection = self.collection();
        let indexes = self.message.shards.iter();
        indexes.map(move |&index| ShardId { collection, index })
    }

    /// The partitions that get rows.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.message.partitions.iter().copied().map(PartitionId)
    }

    /// An exclusive upper bound on the field ids in the record's rows.
    #[must_use]
    pub fn next_field(&self) -> FieldId {
        FieldId(self.message.next_field)
    }

    /// How many rows the record changes, if it is a write.
    #[must_use]
    pub fn counts(&self) -> WriteCounts {
        let pb::Encrypted {
            rows,
            deletes,
            updates,
            ..
        } = *self.message;
        WriteCounts {
            rows,
            deletes,
            updates,
        }
    }

    /// The record's receipt, still encrypted, if it has one.
    #[must_use]
    pub fn receipt(&self) -> Option<EncryptedReceipt> {
        (!self.message.receipt.is_empty()).then(|| EncryptedReceipt {
            key: self.key,
            associated: associated_with_receipt(&self.message),
            ciphertext: self.message.receipt.to_vec(),
        })
    }

    /// Returns a record with the same timestamp and no changes, which is all that readers of other
    /// collections need.
    #[must_use]
    pub fn for_other_collections(&self) -> Record {
        without_changes(self.ts(), self.collection())
    }
}

impl EncryptedReceipt {
    /// Decrypts the receipt.
    ///
    /// # Errors
    /// Fails if the receipt was changed.
    pub fn decrypt(&self, key: &DataKey) -> Result<Receipt, RecordError> {
        let plain = key.decrypt(&self.associated, &self.ciphertext)?;
        Ok(decode_receipt(pb::Receipt::decode(&plain[..])?))
    }
}
