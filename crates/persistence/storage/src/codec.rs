//! Encodes manifests and pointers: protobuf in an [`envelope`]. The format is described in
//! `docs/formats/manifest.md` and `proto/persisted/manifest.proto`.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_crypto::{Damaged, Header, plain_size};
use holdfast_proto::persisted::manifest as wire;
use holdfast_types::{
    CollectionId, Epoch, FieldId, FileRole, IndexId, Lsn, ManifestVersion, PartitionId, Pk, Sector,
    SegmentId, ShardId, TimeDeciles, Timestamp,
};
use prost::Message;

use crate::{
    Bounds, DeleteLogEntry, Digest, FileEntry, IndexEntry, Manifest, ObjectInfo, ObjectPath,
    Previous, SegmentEntry, StoredBounds, UpdateSummary, envelope, parked::ParkedEntry,
    paths::ObjectName,
};

const MANIFEST_MAGIC: [u8; 4] = *b"HFMN";
const POINTER_MAGIC: [u8; 4] = *b"HFMP";
const DROPPED_MAGIC: [u8; 4] = *b"HFDR";
const FORMAT_VERSION: u32 = 1;
/// The format version of a manifest that names files of ancestors. The encoding is otherwise the
/// same.
const SHARING_VERSION: u32 = 2;
/// The format version of a manifest with mixed segments, whose rows older readers would miss.
const MIXED_VERSION: u32 = 3;
/// The version of a manifest that [has replacements](Manifest::has_replacements).
const REPLACING_VERSION: u32 = 4;
/// The version of a manifest of an encrypted database.
const ENCRYPTED_VERSION: u32 = 5;
/// The version of a manifest that [has placed segments](Manifest::has_placed_segments).
const PLACED_VERSION: u32 = 6;
/// The version of a manifest that [has compressed files](Manifest::has_compressed_files).
const COMPRESSED_VERSION: u32 = 7;
/// The version of a manifest that [has updates](Manifest::has_updates).
const UPDATED_VERSION: u32 = 8;

/// Which manifest of a shard is the newest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pointer {
    pub(crate) version: ManifestVersion,
    pub(crate) epoch: Epoch,
    pub(crate) manifest: ObjectInfo,
}

/// Encodes a manifest as it is stored.
#[must_use]
pub fn encode_manifest(manifest: &Manifest) -> Bytes {
    let message = manifest_to_wire(manifest).encode_to_vec();
    let version = match manifest.ancestors().is_empty() {
        _ if manifest.has_updates() => UPDATED_VERSION,
        _ if manifest.has_compressed_files() => COMPRESSED_VERSION,
        _ if manifest.has_placed_segments() => PLACED_VERSION,
        _ if manifest.is_encrypted() || !manifest.parked.is_empty() => ENCRYPTED_VERSION,
        _ if manifest.has_replacements() => REPLACING_VERSION,
        _ if manifest.has_mixed_segments() => MIXED_VERSION,
        true => FORMAT_VERSION,
        false => SHARING_VERSION,
    };
    envelope::seal(MANIFEST_MAGIC, version, &message)
}

/// Decodes and checks a manifest.
///
/// # Errors
/// A message that says what is wrong.
pub fn decode_manifest(bytes: &Bytes) -> Result<Manifest, String> {
    let version = match envelope::claimed_version(bytes) {
        Some(version @ FORMAT_VERSION..=COMPRESSED_VERSION) => version,
        _ => UPDATED_VERSION,
    };
    let payload = envelope::open(MANIFEST_MAGIC, version, bytes)?;
    let message = wire::Manifest::decode(payload).map_err(|e| e.to_string())?;
    let manifest = manifest_from_wire(message)?;
    manifest.check()?;
    if version == FORMAT_VERSION {
        manifest.check_ancestors(&BTreeSet::new())?;
    }
    if version < MIXED_VERSION && manifest.has_mixed_segments() {
        return Err(format!("version {version} has no mixed segments"));
    }
    Ok(manifest)
}

pub(crate) fn encode_pointer(pointer: &Pointer) -> Bytes {
    let Pointer {
        version,
        epoch,
        manifest,
    } = pointer;
    let message = wire::Pointer {
        version: version.0,
        epoch: epoch.0,
        manifest: Some(object_to_wire(manifest)),
    };
    envelope::seal(POINTER_MAGIC, FORMAT_VERSION, &message.encode_to_vec())
}

/// Decodes a pointer and checks that it belongs to `shard`.
///
/// # Errors
/// A message that says what is wrong.
pub(crate) fn decode_pointer(shard: ShardId, bytes: &Bytes) -> Result<Pointer, String> {
    let payload = envelope::open(POINTER_MAGIC, FORMAT_VERSION, bytes)?;
    let message = wire::Pointer::decode(payload).map_err(|e| e.to_string())?;
    let wire::Pointer {
        version,
        epoch,
        manifest,
    } = message;
    let pointer = Pointer {
        version: ManifestVersion(version),
        epoch: Epoch(epoch),
        manifest: object_from_wire(manifest)?,
    };
    match pointer.manifest.path.name() {
        ObjectName::Manifest {
            shard: of,
            version,
            epoch,
            nonce: _,
        } if of == shard && version == pointer.version && epoch == pointer.epoch => Ok(pointer),
        _ => Err(format!(
            "{} is not manifest {version}.{epoch} of shard {shard}",
            pointer.manifest.path
        )),
    }
}

/// Encodes the marker object that proves that a collection was dropped.
pub(crate) fn encode_dropped() -> Bytes {
    envelope::seal(DROPPED_MAGIC, FORMAT_VERSION, &[])
}

fn manifest_to_wire(manifest: &Manifest) -> wire::Manifest {
    let Manifest {
        shard,
        version,
        epoch,
        covers_lsn,
        covers_ts,
        segments,
        delete_logs,
        parked,
        truncated,
        complete_from,
        created,
        previous,
    } = manifest;
    wire::Manifest {
        collection: shard.collection.0,
        shard: shard.index,
        version: version.0,
        epoch: epoch.0,
        covers_lsn: covers_lsn.0,
        covers_ts: covers_ts.0,
        segments: segments.iter().map(segment_to_wire).collect(),
        delete_logs: delete_logs.iter().map(delete_log_to_wire).collect(),
        parked: parked.iter().map(parked_to_wire).collect(),
        truncated: truncated.map(|ts| ts.0),
        complete_from: Some(complete_from.0),
        created: created.0,
        previous: previous
            .as_ref()
            .map(|Previous { version, object }| wire::Previous {
                version: version.0,
                manifest: Some(object_to_wire(object)),
            }),
    }
}

fn manifest_from_wire(message: wire::Manifest) -> Result<Manifest, String> {
    let wire::Manifest {
        collection,
        shard,
        version,
        epoch,
        covers_lsn,
        covers_ts,
        segments,
        delete_logs,
        parked,
        truncated,
        created,
        previous,
        complete_from,
    } = message;
    let previous = previous
        .map(|wire::Previous { version, manifest }| {
            Ok::<_, String>(Previous {
                version: ManifestVersion(version),
                object: object_from_wire(manifest)?,
            })
        })
        .transpose()?;
    // Early releases did not write this field. Their merges may have dropped any row whose delete
    // the manifest covers. Only the first version is complete, because nothing was merged before
    // it.
    let complete_from = complete_from.unwrap_or(match previous {
        Some(_) => covers_ts,
        None => 0,
    });
    Ok(Manifest {
        shard: ShardId {
            collection: CollectionId(collection),
            index: shard,
        },
        version: ManifestVersion(version),
        epoch: Epoch(epoch),
        covers_lsn: Lsn(covers_lsn),
        covers_ts: Timestamp(covers_ts),
        segments: all(segments, segment_from_wire)?,
        delete_logs: all(delete_logs, delete_log_from_wire)?,
        parked: all(parked, parked_from_wire)?,
        truncated: truncated.map(Timestamp),
        complete_from: Timestamp(complete_from),
        created: Timestamp(created),
        previous,
    })
}

pub(crate) fn segment_to_wire(segment: &SegmentEntry) -> wire::Segment {
    let SegmentEntry {
        id,
        partition,
        mixed,
        rows,
        bytes,
        saved_bytes,
        min_ts,
        max_ts,
        bounds,
        deletes_lsn,
        deleted_rows,
        files,
        indexes,
        level,
        clustering_run,
        sector,
        first_delete,
        updates,
        fields,
        retired_at,
        created,
    } = segment;
    let (
        wire::Bounds {
            pk_min,
            pk_max,
            times,
        },
        encrypted_bounds,
    ) = match bounds {
        StoredBounds::Plain(bounds) => (bounds_to_wire(bounds), Bytes::new()),
        StoredBounds::Encrypted(message) => (wire::Bounds::default(), message.clone()),
    };
    wire::Segment {
        id: id.0,
        partition: partition.0,
        mixed: (mixed.iter())
            .map(|&(PartitionId(partition), rows)| wire::PartitionRows { partition, rows })
            .collect(),
        rows: *rows,
        bytes: *bytes,
        min_ts: min_ts.0,
        max_ts: max_ts.0,
        pk_min,
        pk_max,
        encrypted_bounds,
        deletes_lsn: deletes_lsn.0,
        deleted_rows: *deleted_rows,
        files: (files.iter())
            .map(|file| file_to_wire(file, saved_bytes))
            .collect(),
        indexes: indexes.iter().map(index_to_wire).collect(),
        level: *level,
        clustering_run: clustering_run.map(|id| id.0),
        sector: (*sector != Sector::ROOT).then(|| sector.number()),
        first_delete: first_delete.map(|ts| ts.0),
        updates: updates.map(|UpdateSummary { count, first, last }| wire::UpdateSummary {
            count,
            first: first.0,
            last: last.0,
        }),
        fields: fields.iter().map(|id| id.0).collect(),
        retired_at: retired_at.map(|ts| ts.0),
        times,
        created: created.0,
    }
}

pub(crate) fn segment_from_wire(message: wire::Segment) -> Result<SegmentEntry, String> {
    let wire::Segment {
        id,
        partition,
        mixed,
        rows,
        bytes,
        min_ts,
        max_ts,
        pk_min,
        pk_max,
        deletes_lsn,
        deleted_rows,
        files,
        indexes,
        level,
        clustering_run,
        sector,
        first_delete,
        updates,
        fields,
        retired_at,
        times,
        created,
        encrypted_bounds,
    } = message;
    let bounds = if encrypted_bounds.is_empty() {
        StoredBounds::Plain(bounds_from_wire(wire::Bounds {
            pk_min,
            pk_max,
            times,
        })?)
    } else {
        // A copy, so that an entry does not keep its first manifest in memory.
        StoredBounds::Encrypted(Bytes::copy_from_slice(&encrypted_bounds))
    };
    let saved: Vec<Option<u64>> = files.iter().map(|file| file.saved_bytes).collect();
    let files = all(files, file_from_wire)?;
    let saved = files.iter().zip(saved);
    let saved_bytes = saved.filter_map(|(file, bytes)| Some((file.role, bytes?)));
    Ok(SegmentEntry {
        id: SegmentId(id),
        partition: PartitionId(partition),
        mixed: (mixed.into_iter())
            .map(|wire::PartitionRows { partition, rows }| (PartitionId(partition), rows))
            .collect(),
        rows,
        bytes,
        saved_bytes: saved_bytes.collect(),
        min_ts: Timestamp(min_ts),
        max_ts: Timestamp(max_ts),
        bounds,
        deletes_lsn: Lsn(deletes_lsn),
        deleted_rows,
        files,
        indexes: all(indexes, index_from_wire)?,
        level,
        clustering_run: clustering_run.map(SegmentId),
        sector: sector
            .map_or(Some(Sector::ROOT), Sector::from_number)
            .ok_or("the sector of a segment is invalid")?,
        first_delete: first_delete.map(Timestamp),
        updates: updates.map(|wire::UpdateSummary { count, first, last }| UpdateSummary {
            count,
            first: Timestamp(first),
            last: Timestamp(last),
        }),
        fields: fields.into_iter().map(FieldId).collect(),
        retired_at: retired_at.map(Timestamp),
        created: Timestamp(created),
    })
}

pub(crate) fn encode_bounds(bounds: &Bounds) -> Vec<u8> {
    bounds_to_wire(bounds).encode_to_vec()
}

pub(crate) fn decode_bounds(bytes: &[u8]) -> Result<Bounds, String> {
    bounds_from_wire(wire::Bounds::decode(bytes).map_err(|e| e.to_string())?)
}

fn bounds_to_wire(bounds: &Bounds) -> wire::Bounds {
    wire::Bounds {
        pk_min: Some(key_to_wire(&bounds.pk_min)),
        pk_max: Some(key_to_wire(&bounds.pk_max)),
        times: bounds.times.iter().map(deciles_to_wire).collect(),
    }
}

fn bounds_from_wire(message: wire::Bounds) -> Result<Bounds, String> {
    Ok(Bounds {
        pk_min: key_from_wire(message.pk_min)?,
        pk_max: key_from_wire(message.pk_max)?,
        times: all(message.times, deciles_from_wire)?,
    })
}

fn deciles_to_wire(deciles: &TimeDeciles) -> wire::TimeDeciles {
    wire::TimeDeciles {
        field: deciles.field.0,
        times: deciles.times.to_vec(),
    }
}

fn deciles_from_wire(message: wire::TimeDeciles) -> Result<TimeDeciles, String> {
    let wire::TimeDeciles { field, times } = message;
    match <[i64; 11]>::try_from(times) {
        Ok(times) if times.is_sorted() => Ok(TimeDeciles {
            field: FieldId(field),
            times,
        }),
        _ => Err(format!(
            "the deciles of field {field} are not 11 ascending times"
        )),
    }
}

fn file_to_wire(file: &FileEntry, saved_bytes: &[(FileRole, u64)]) -> wire::File {
    use wire::file::Role;
    let FileEntry { role, object } = file;
    wire::File {
        role: Some(match role {
            FileRole::Columns => Role::Columns(wire::Unit {}),
            FileRole::Vector(field) => Role::Vector(field.0),
            FileRole::Keys => Role::Keys(wire::Unit {}),
            FileRole::Deletes => Role::Deletes(wire::Unit {}),
            FileRole::Updates => Role::Updates(wire::Unit {}),
            FileRole::Namespaces => Role::Namespaces(wire::Unit {}),
            FileRole::Centroids => Role::Centroids(wire::Unit {}),
        }),
        saved_bytes: (saved_bytes.iter()).find_map(|(of, bytes)| (of == role).then_some(*bytes)),
        object: Some(object_to_wire(object)),
    }
}

fn file_from_wire(message: wire::File) -> Result<FileEntry, String> {
    use wire::file::Role;
    let wire::File {
        role,
        object,
        saved_bytes: _,
    } = message;
    Ok(FileEntry {
        role: match role.ok_or("a file has no role that this release knows")? {
            Role::Columns(wire::Unit {}) => FileRole::Columns,
            Role::Vector(field) => FileRole::Vector(FieldId(field)),
            Role::Keys(wire::Unit {}) => FileRole::Keys,
            Role::Deletes(wire::Unit {}) => FileRole::Deletes,
            Role::Updates(wire::Unit {}) => FileRole::Updates,
            Role::Namespaces(wire::Unit {}) => FileRole::Namespaces,
            Role::Centroids(wire::Unit {}) => FileRole::Centroids,
        },
        object: object_from_wire(object)?,
    })
}

fn index_to_wire(entry: &IndexEntry) -> wire::Index {
    let IndexEntry {
        index,
        field,
        kind,
        build,
        object,
    } = entry;
    wire::Index {
        index: index.0,
        field: field.0,
        kind: kind.clone(),
        build: *build,
        object: Some(object_to_wire(object)),
    }
}

fn index_from_wire(message: wire::Index) -> Result<IndexEntry, String> {
    let wire::Index {
        index,
        field,
        kind,
        build,
        object,
    } = message;
    Ok(IndexEntry {
        index: IndexId(index),
        field: FieldId(field),
        kind,
        build,
        object: object_from_wire(object)?,
    })
}

fn parked_to_wire(entry: &ParkedEntry) -> wire::Parked {
    wire::Parked {
        object: Some(object_to_wire(&entry.object)),
        last_lsn: entry.last_lsn.0,
        imported: entry.imported.iter().map(object_to_wire).collect(),
    }
}

fn parked_from_wire(message: wire::Parked) -> Result<ParkedEntry, String> {
    Ok(ParkedEntry {
        object: object_from_wire(message.object)?,
        last_lsn: Lsn(message.last_lsn),
        imported: all(message.imported, |it| object_from_wire(Some(it)))?,
    })
}

fn delete_log_to_wire(entry: &DeleteLogEntry) -> wire::DeleteLog {
    let DeleteLogEntry {
        object,
        first_lsn,
        last_lsn,
        min_ts,
        max_ts,
        count,
        updates,
    } = entry;
    wire::DeleteLog {
        object: Some(object_to_wire(object)),
        first_lsn: first_lsn.0,
        last_lsn: last_lsn.0,
        min_ts: min_ts.0,
        max_ts: max_ts.0,
        count: *count,
        updates: *updates,
    }
}

fn delete_log_from_wire(message: wire::DeleteLog) -> Result<DeleteLogEntry, String> {
    let wire::DeleteLog {
        object,
        first_lsn,
        last_lsn,
        min_ts,
        max_ts,
        count,
        updates,
    } = message;
    Ok(DeleteLogEntry {
        object: object_from_wire(object)?,
        first_lsn: Lsn(first_lsn),
        last_lsn: Lsn(last_lsn),
        min_ts: Timestamp(min_ts),
        max_ts: Timestamp(max_ts),
        count,
        updates,
    })
}

fn object_to_wire(object: &ObjectInfo) -> wire::Object {
    let ObjectInfo {
        path,
        size,
        blake3,
        encryption,
    } = object;
    wire::Object {
        path: path.to_string(),
        size: *size,
        blake3: Bytes::copy_from_slice(&blake3.0),
        encryption: header_to_wire(encryption.as_deref()),
    }
}

fn object_from_wire(message: Option<wire::Object>) -> Result<ObjectInfo, String> {
    let wire::Object {
        path,
        size,
        blake3,
        encryption,
    } = message.ok_or("an object is missing")?;
    let path = ObjectPath::parse(&path).map_err(|e| e.to_string())?;
    let blake3 = blake3[..]
        .try_into()
        .map_err(|_| format!("{path}: its BLAKE3 has {} bytes, not 32", blake3.len()))?;
    Ok(ObjectInfo {
        encryption: header_from_wire(&encryption, size).map_err(|e| format!("{path}: {e}"))?,
        path,
        size,
        blake3: Digest(blake3),
    })
}

pub(crate) fn header_to_wire(header: Option<&Header>) -> Bytes {
    header.map_or_else(Bytes::new, |it| Bytes::copy_from_slice(&it.to_bytes()))
}

/// Decodes the encryption header of an object of `size` bytes, or returns `None` if it is not
/// encrypted.
pub(crate) fn header_from_wire(bytes: &[u8], size: u64) -> Result<Option<Box<Header>>, String> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let header = plain_size(size)
        .ok_or(Damaged::Size)
        .and(Header::parse(bytes));
    header
        .map(|it| Some(Box::new(it)))
        .map_err(|e| e.to_string())
}

fn key_to_wire(key: &Pk) -> wire::Key {
    use wire::key::Key;
    wire::Key {
        key: Some(match key {
            Pk::Int(int) => Key::Int(*int),
            Pk::Str(text) => Key::Str(text.to_string()),
        }),
    }
}

fn key_from_wire(message: Option<wire::Key>) -> Result<Pk, String> {
    use wire::key::Key;
    match message.and_then(|m| m.key).ok_or("a key is missing")? {
        Key::Int(int) => Ok(Pk::Int(int)),
        Key::Str(text) => Ok(Pk::Str(text.into())),
    }
}

fn all<A, B>(items: Vec<A>, each: impl Fn(A) -> Result<B, String>) -> Result<Vec<B>, String> {
    // `collect` would allocate room for four items, and most manifests in memory have one segment.
    let mut all = Vec::with_capacity(items.len());
    for item in items {
        all.push(each(item)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
