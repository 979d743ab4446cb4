//! Segments that a record of the log names instead of carrying their rows.
//!
//! Whoever replays that record needs their files, whether a manifest lists them or not. So the name
//! of such a file says after which position of the log it was written. Its writer flushes the shard
//! only after the record, so a manifest that covers a later position has the record too.

use bytes::Bytes;
use holdfast_proto::persisted::{manifest, record};
use holdfast_types::{Code, Epoch, Failure, Lsn, ShardId};
use prost::Message;

use crate::{ObjectInfo, ObjectPath, SegmentEntry, StorageError, Store, codec, paths::ObjectName};

/// The epoch in an imported file's name is this number plus a log position. No channel or worker
/// reaches it, and the epochs of recovery window replays begin at twice this number.
const IMPORT_EPOCHS: u64 = 1 << 62;
/// The first byte of an import record: the tag of field 5 of `Record`, or of 7 if it is encrypted.
const IMPORT_TAGS: [u8; 2] = [0x2a, 0x3a];

/// The epoch in the names of files that are written for a record after this position.
#[must_use]
pub fn epoch(after: Lsn) -> Epoch {
    Epoch(IMPORT_EPOCHS + after.0)
}

/// The shard of an imported file, and the position that [`epoch`] was given.
pub(crate) fn written_after(path: &ObjectPath) -> Option<(ShardId, Lsn)> {
    let ObjectName::SegmentFile { shard, epoch, .. } = path.name() else {
        return None;
    };
    let after = epoch.0.checked_sub(IMPORT_EPOCHS)?;
    (after < IMPORT_EPOCHS).then_some((shard, Lsn(after)))
}

/// Returns the name of the marker that a second bucket stores in place of an imported file that it
/// could not copy. It is the file's name with an attempt number that no writer reaches, so it is
/// kept as long as the file would be.
pub(crate) fn left_out_note(path: &ObjectPath) -> Option<ObjectPath> {
    let mut name = path.name();
    if let ObjectName::SegmentFile { attempt, .. } = &mut name {
        *attempt = u32::MAX;
    }
    written_after(path).map(|_| name.into())
}

/// Whether this is an imported file that was gone before a second bucket could copy it.
///
/// # Errors
/// The store is unreachable.
pub async fn was_left_out(store: &Store, path: &ObjectPath) -> Result<bool, StorageError> {
    match left_out_note(path) {
        Some(note) => store.exists(&note).await,
        None => Ok(false),
    }
}

/// Encodes a segment for a record.
#[must_use]
pub fn encode(segment: &SegmentEntry) -> Bytes {
    codec::segment_to_wire(segment).encode_to_vec().into()
}

/// Decodes a segment of a record.
///
/// # Errors
/// `Corrupt` if the bytes are not a valid segment entry.
pub fn decode(bytes: &Bytes) -> Result<SegmentEntry, Failure> {
    let message = manifest::Segment::decode(bytes.clone()).map_err(|e| e.to_string());
    message.and_then(codec::segment_from_wire).map_err(damaged)
}

/// Whether this record of the log is an import.
#[must_use]
pub fn is_import(payload: &[u8]) -> bool {
    payload.first().is_some_and(|tag| IMPORT_TAGS.contains(tag))
}

/// The objects that a record of the log needs. Only an import has any.
///
/// # Errors
/// `Corrupt` if an import record can't be decoded.
pub fn objects(payload: &Bytes) -> Result<Vec<ObjectInfo>, Failure> {
    let mut objects = Vec::new();
    if !is_import(payload) {
        return Ok(objects);
    }
    let message = record::Record::decode(payload.clone()).map_err(|e| damaged(e.to_string()))?;
    let segments = match message.body {
        Some(record::record::Body::EncryptedImport(import)) => import.segments,
        Some(record::record::Body::Import(import)) => import
            .parts
            .into_iter()
            .flat_map(|it| it.segments)
            .collect(),
        _ => Vec::new(),
    };
    for segment in &segments {
        objects.extend(decode(segment)?.objects().cloned());
    }
    Ok(objects)
}

fn damaged(mut problem: String) -> Failure {
    problem.insert_str(0, "the record of an import is damaged: ");
    Failure::new(Code::Corrupt, problem)
}
