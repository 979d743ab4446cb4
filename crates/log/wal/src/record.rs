//! The records of a channel's log, and their encoding: the message in
//! `proto/persisted/record.proto`, with rows as an Arrow IPC stream of one batch.
//!
//! Rows are encoded once, by the proxy. Their bytes travel to the owner of the channel as they are,
//! and go into the log as they are.
//!
//! | module    | contents                                                        |
//! |-----------|-----------------------------------------------------------------|
//! | `rows`    | [`EncodedRows`]: rows with their bytes                          |
//! | `encoded` | [`EncodedRecord`]: a record that only lacks its timestamp       |
//! | `encrypted` | [`EncryptedRecord`]: what can be read without a key           |
//! | `import`  | [`ImportRecord`]: a write whose rows are in segment files       |

mod encoded;
mod encrypted;
mod import;
mod rows;

use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use bytes::Bytes;
use holdfast_proto::{
    batch::{self, BatchError},
    persisted::record as pb,
};
use holdfast_types::{Code, Coded, CollectionId, Namespace, PartitionId, PkList, Timestamp};
use prost::Message;

pub use self::{
    encoded::{EncodedRecord, WriteCounts},
    encrypted::{EncryptedReceipt, EncryptedRecord},
    import::{ImportPart, ImportRecord},
    rows::{EncodedRows, rows_bytes},
};

/// One record of a channel's log.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// Rows and deletes of one acknowledged request.
    Write(WriteRecord),
    /// Rows that are in segment files.
    Import(ImportRecord),
    /// Removes all rows of the collection that were written at or before `ts`.
    Truncate {
        /// The record's timestamp.
        ts: Timestamp,
        /// The collection.
        collection: CollectionId,
        /// The request id, if the call may be repeated.
        request: Option<u64>,
    },
}

/// The rows and deletes of one request. All have the same timestamp.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteRecord {
    /// The record's timestamp.
    pub ts: Timestamp,
    /// The collection.
    pub collection: CollectionId,
    /// Client and sequence number, if the caller gave them. They identify a repeated request.
    pub request: Option<(u64, u64)>,
    /// The changes, one entry per shard and partition.
    pub parts: Vec<WritePart<RecordBatch>>,
    /// The data for answering a repeated request. Set only if `request` comes from a client's
    /// idempotency key.
    pub receipt: Option<Receipt>,
    /// The namespace that the write drops. `parts` delete the keys that it had.
    pub dropped_namespace: Option<Namespace>,
}

/// The result of a write, logged so that a repeated request gets the same answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// A hash of the request, which tells a repetition from another request with the same key.
    pub fingerprint: u64,
    /// The first of the consecutive primary keys that the server generated; 0 for none. For a piece
    /// of an update, the number of keys that it deals with.
    pub first_key: i64,
    /// How many rows a partial upsert, an update or a delete found. For the record that begins an update
    /// by filter, the timestamp at which its rows are chosen.
    pub found: u64,
}

/// The changes that a write makes in one shard and partition.
///
/// `Rows` is [`EncodedRows`] on the way from the proxy to the log, and [`RecordBatch`] in a record.
#[derive(Clone, Debug, PartialEq)]
pub struct WritePart<Rows = EncodedRows> {
    /// The shard, from 0.
    pub shard: u32,
    /// The partition that `rows` go to.
    pub partition: PartitionId,
    /// New rows, already checked: every field of the schema in schema order
    /// (`columns::row_schema`), without timestamps.
    pub rows: Option<Rows>,
    /// Keys whose older rows are deleted, wherever in the shard they are. The rows of this same
    /// write stay. A delete within one partition must be resolved to keys first. The keys of `rows`
    /// need not be repeated here: the newest row of a key supersedes the older ones.
    pub deletes: Option<PkList>,
    /// The keys of live rows, wherever in the shard they are, with new values for some of their
    /// fields. No key is among the rows or the deletes of the same write.
    pub updates: Option<Rows>,
}

impl<Rows> WritePart<Rows> {
    /// A part that changes nothing.
    #[must_use]
    pub fn empty(shard: u32) -> Self {
        Self {
            shard,
            partition: PartitionId(0),
            rows: None,
            deletes: None,
            updates: None,
        }
    }

    /// Whether the part changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_none() && self.deletes.is_none() && self.updates.is_none()
    }
}

impl From<WritePart> for WritePart<RecordBatch> {
    /// Drops the encoding of the rows.
    fn from(part: WritePart) -> Self {
        let WritePart {
            shard,
            partition,
            rows,
            deletes,
            updates,
        } = part;
        Self {
            shard,
            partition,
            rows: rows.map(EncodedRows::into_batch),
            deletes,
            updates: updates.map(EncodedRows::into_batch),
        }
    }
}

/// Why a record cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not a record message.
    #[error("not a log record")]
    Message(#[from] prost::DecodeError),
    /// The message is empty, or of a kind that this version does not know.
    #[error("a log record of an unknown kind")]
    UnknownKind,
    /// The record has to be read as an [`EncryptedRecord`].
    #[error("an encrypted log record where a plain one is expected")]
    Encrypted,
    /// An encrypted record failed authentication: it was damaged or tampered with.
    #[error("the log record is damaged")]
    Damaged(#[from] holdfast_crypto::Damaged),
    /// A part's rows are not an Arrow stream.
    #[error("rows of part {part} are not an Arrow stream")]
    Rows {
        /// Index of the part.
        part: usize,
        /// The cause.
        #[source]
        source: ArrowError,
    },
    /// A part's rows are an Arrow stream, but not of exactly one batch.
    #[error("rows of part {part}: {problem}")]
    NotOneBatch {
        /// Index of the part.
        part: usize,
        /// What the stream contains instead of one batch.
        problem: &'static str,
    },
    /// The type of a part's keys is missing or unknown.
    #[error("deletes of part {part} have keys of an unknown kind")]
    Keys {
        /// Index of the part.
        part: usize,
    },
    /// The name of the dropped namespace is not valid.
    #[error("a log record drops a namespace with an invalid name")]
    Namespace,
}

impl Coded for RecordError {
    fn code(&self) -> Code {
        match self {
            // A kind that only newer versions write must not be skipped.
            Self::UnknownKind => Code::Unsupported,
            Self::Encrypted
            | Self::Damaged(_)
            | Self::Message(_)
            | Self::Rows { .. }
            | Self::NotOneBatch { .. }
            | Self::Keys { .. }
            | Self::Namespace => Code::Corrupt,
        }
    }
}

impl Record {
    /// The record's timestamp.
    #[must_use]
    pub fn ts(&self) -> Timestamp {
        match self {
            Self::Write(write) => write.ts,
            Self::Import(import) => import.ts,
            Self::Truncate { ts, .. } => *ts,
        }
    }

    /// The collection that the record changes.
    #[must_use]
    pub fn collection(&self) -> CollectionId {
        match self {
            Self::Write(write) => write.collection,
            Self::Import(import) => import.collection,
            Self::Truncate { collection, .. } => *collection,
        }
    }

    /// Sets the record's timestamp.
    pub fn set_ts(&mut self, new: Timestamp) {
        match self {
            Self::Write(write) => write.ts = new,
            Self::Import(import) => import.ts = new,
            Self::Truncate { ts, .. } => *ts = new,
        }
    }

    /// Client and sequence number of the request, if it has them. Truncations have the client 0.
    #[must_use]
    pub fn request(&self) -> Option<(u64, u64)> {
        match self {
            Self::Write(write) => write.request,
            Self::Import(import) => import.request,
            Self::Truncate { request, .. } => request.map(|id| (0, id)),
        }
    }

    /// The parts of a write; none for any other record.
    #[must_use]
    pub fn parts(&self) -> &[WritePart<RecordBatch>] {
        match self {
            Self::Write(write) => &write.parts,
            Self::Import(_) | Self::Truncate { .. } => &[],
        }
    }

    /// The namespace that the record drops, if any.
    #[must_use]
    pub fn dropped_namespace(&self) -> Option<&Namespace> {
        match self {
            Self::Write(write) => write.dropped_namespace.as_ref(),
            Self::Import(_) | Self::Truncate { .. } => None,
        }
    }

    /// The timestamp of a payload, encrypted or not.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn timestamp_of(payload: Bytes) -> Result<Timestamp, RecordError> {
        match EncryptedRecord::parse(&payload)? {
            Some(encrypted) => Ok(encrypted.ts()),
            None => Ok(Self::decode(payload)?.ts()),
        }
    }

    /// Decodes a payload that is not encrypted. The rows share memory with `payload` where they are
    /// aligned in it.
    ///
    /// # Errors
    /// [`RecordError`]. Malicious bytes cause an error, not a panic.
    pub fn decode(payload: Bytes) -> Result<Self, RecordError> {
        let pb::Record { body } = pb::Record::decode(payload)?;
        Ok(match body.ok_or(RecordError::UnknownKind)? {
            pb::record::Body::Write(write) => Self::Write(decode_write(write)?),
            pb::record::Body::Import(import) => Self::Import(ImportRecord::decode(import)?),
            pb::record::Body::EncryptedWrite(_) | pb::record::Body::EncryptedImport(_) => {
                return Err(RecordError::Encrypted);
            }
            pb::record::Body::Truncate(pb::Truncate {
                ts,
                collection,
                request,
            }) => Self::Truncate {
                ts: Timestamp(ts),
                collection: CollectionId(collection),
                request,
            },
            pb::record::Body::DropPartition(pb::DropPartition { ts, collection, .. })
            | pb::record::Body::DropCollection(pb::DropCollection { ts, collection }) => {
                without_changes(Timestamp(ts), CollectionId(collection))
            }
        })
    }
}

/// Returns a write that has a timestamp and changes nothing. `DropPartition` and `DropCollection`
/// records decode to this. No server writes them, because the catalog records drops.
fn without_changes(ts: Timestamp, collection: CollectionId) -> Record {
    Record::Write(WriteRecord {
        ts,
        collection,
        request: None,
        parts: Vec::new(),
        receipt: None,
        dropped_namespace: None,
    })
}

fn decode_write(write: pb::Write) -> Result<WriteRecord, RecordError> {
    let pb::Write {
        ts,
        collection,
        client,
        sequence,
        parts,
        receipt,
        dropped_namespace,
    } = write;
    let dropped_namespace = dropped_namespace.as_deref().map(Namespace::new).transpose();
    let parts = parts.into_iter().enumerate().map(|(i, part)| {
        let pb::Part {
            shard,
            partition,
            rows,
            deletes,
            // No server has ever written or honoured this field: a delete applies to the whole
            // shard.
            delete_partition: _,
            updates,
        } = part;
        let batch = |bytes: Bytes| {
            (!bytes.is_empty())
                .then(|| decode_rows(i, bytes))
                .transpose()
        };
        Ok(WritePart {
            shard,
            partition: PartitionId(partition),
            rows: batch(rows)?,
            updates: batch(updates)?,
            deletes: deletes.map(|keys| decode_keys(i, keys)).transpose()?,
        })
    });
    Ok(WriteRecord {
        ts: Timestamp(ts),
        collection: CollectionId(collection),
        request: client.zip(sequence),
        receipt: receipt.map(decode_receipt),
        dropped_namespace: dropped_namespace.map_err(|_| RecordError::Namespace)?,
        parts: parts.collect::<Result<_, RecordError>>()?,
    })
}

fn decode_receipt(receipt: pb::Receipt) -> Receipt {
    Receipt {
        fingerprint: receipt.fingerprint,
        first_key: receipt.first_key,
        found: receipt.found,
    }
}

fn decode_rows(part: usize, bytes: Bytes) -> Result<RecordBatch, RecordError> {
    // The log has verified the payload's checksum, so malformed bytes here come from a bug, not
    // from the disk.
    batch::from_bytes(bytes).map_err(|error| match error {
        BatchError::Stream(source) => RecordError::Rows { part, source },
        BatchError::NotOneBatch(problem) => RecordError::NotOneBatch { part, problem },
    })
}

fn decode_keys(part: usize, keys: pb::Keys) -> Result<PkList, RecordError> {
    match keys.keys.ok_or(RecordError::Keys { part })? {
        pb::keys::Keys::Ints(pb::IntKeys { keys }) => Ok(PkList::Int(keys)),
        pb::keys::Keys::Strings(pb::StringKeys { keys }) => Ok(PkList::Str(
            keys.into_iter().map(String::into_boxed_str).collect(),
        )),
    }
}

#[cfg(test)]
mod tests;
