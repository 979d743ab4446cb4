//! Records that left the log while their database was locked.
//!
//! Without its key a shard can't be flushed. So that it does not hold back the log of its channel, its
//! records are copied as they are into objects that its manifest names. Whoever replays the log
//! after a manifest reads these first.

use bytes::Bytes;
use holdfast_proto::persisted::record as pb;
use holdfast_types::{Epoch, Failure, Lsn, ShardId};
use prost::Message;

use crate::{ObjectInfo, StorageError, Store, archive::ArchivedRecord, envelope, imported, paths};

const MAGIC: [u8; 4] = *b"HFPK";
const FORMAT_VERSION: u32 = 1;
/// The attempt numbers in the names of parked objects begin here, above those of delete logs.
const FIRST_ATTEMPT: u32 = 1 << 31;

/// One object of parked records, as a manifest lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParkedEntry {
    /// The object with the records. It is named like a delete log, which also stands for a range of
    /// the log.
    pub object: ObjectInfo,
    /// The object has the shard's records after the previous entry, up to this position.
    pub last_lsn: Lsn,
    /// The files that the parked import records name.
    pub imported: Vec<ObjectInfo>,
}

impl ParkedEntry {
    /// All objects that are needed to replay the parked records.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectInfo> {
        std::iter::once(&self.object).chain(&self.imported)
    }
}

/// Whether an object has parked records. Such an object is not encrypted as a whole, because its
/// records already are.
#[must_use]
pub fn is_parked(object: &ObjectInfo) -> bool {
    matches!(object.path.name(), paths::ObjectName::DeleteLog { attempt, .. } if attempt >= FIRST_ATTEMPT)
}

/// Encodes records as they are stored.
#[must_use]
pub fn encode(records: &[ArchivedRecord]) -> Bytes {
    let records = records.iter().map(|record| pb::ParkedRecord {
        lsn: record.lsn.0,
        epoch: record.epoch.0,
        payload: record.payload.clone(),
    });
    let records = records.collect();
    envelope::seal(
        MAGIC,
        FORMAT_VERSION,
        &pb::Parked { records }.encode_to_vec(),
    )
}

/// Decodes and checks an object.
///
/// # Errors
/// A message that says what is wrong.
pub fn decode(bytes: &Bytes) -> Result<Vec<ArchivedRecord>, String> {
    let payload = envelope::open(MAGIC, FORMAT_VERSION, bytes)?;
    let pb::Parked { records } = pb::Parked::decode(payload).map_err(|e| e.to_string())?;
    if !records.is_sorted_by(|a, b| a.lsn < b.lsn) {
        return Err("its records are out of order".to_owned());
    }
    let records = records.into_iter().map(|record| ArchivedRecord {
        lsn: Lsn(record.lsn),
        epoch: Epoch(record.epoch),
        payload: record.payload,
    });
    Ok(records.collect())
}

/// Stores the records that a shard has up to `last_lsn`. Needs no key.
///
/// # Errors
/// As [`Store::put`]; `Corrupt` for a damaged import.
pub async fn write(
    store: &Store,
    (shard, epoch, attempt): (ShardId, Epoch, u32),
    records: &[ArchivedRecord],
    last_lsn: Lsn,
) -> Result<ParkedEntry, Failure> {
    let mut files = Vec::new();
    for record in records {
        files.extend(imported::objects(&record.payload)?);
    }
    let first = records.first().map_or(last_lsn, |record| record.lsn);
    let path = paths::delete_log(shard, first, last_lsn, epoch, FIRST_ATTEMPT | attempt);
    Ok(ParkedEntry {
        object: store.put_with(None, &path, encode(records)).await?,
        last_lsn,
        imported: files,
    })
}

/// Reads the records of an entry. Needs no key.
///
/// # Errors
/// As [`Store::read`].
pub async fn read(store: &Store, entry: &ParkedEntry) -> Result<Vec<ArchivedRecord>, StorageError> {
    let bytes = store.read(&entry.object).await?;
    decode(&bytes).map_err(|problem| StorageError::damaged(&entry.object.path, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parked_records_keep_their_bytes() {
        let record = |lsn| ArchivedRecord {
            lsn: Lsn(lsn),
            epoch: Epoch(2),
            payload: "r".into(),
        };
        let golden = b"\x0a\x07\x08\x05\x10\x02\x1a\x01r\x0a\x07\x08\x09\x10\x02\x1a\x01r";
        let golden = envelope::seal(*b"HFPK", 1, golden);
        assert_eq!(encode(&[record(5), record(9)]), golden);
        assert_eq!(decode(&golden).unwrap(), [record(5), record(9)]);
        assert!(decode(&encode(&[record(9), record(5)])).is_err());
    }
}
