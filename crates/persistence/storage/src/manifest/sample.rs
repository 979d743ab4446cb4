//! Manifests for tests.

use holdfast_types::{
    CollectionId, Epoch, FieldId, FileRole, IndexId, Lsn, ManifestVersion, PartitionId, Pk, Sector,
    SegmentId, ShardId, Timestamp,
};

use crate::{
    DeleteLogEntry, Digest, FileEntry, IndexEntry, Manifest, ObjectInfo, ObjectPath, Previous,
    SegmentEntry, paths,
};

pub(crate) const SHARD: ShardId = ShardId {
    collection: CollectionId(7),
    index: 1,
};

/// An object whose contents are its name.
pub(crate) fn object(path: ObjectPath) -> ObjectInfo {
    let blake3 = Digest::of(path.as_str().as_bytes());
    ObjectInfo {
        size: path.as_str().len() as u64,
        path,
        blake3,
        encryption: None,
    }
}

/// A segment with two files.
pub(crate) fn segment(id: i64) -> SegmentEntry {
    let id = SegmentId(id);
    let file = |role| FileEntry {
        role,
        object: object(paths::segment_file(SHARD, id, Epoch(3), 0, role)),
    };
    SegmentEntry {
        id,
        partition: PartitionId(2),
        rows: 10,
        bytes: 1_000,
        saved_bytes: Vec::new(),
        min_ts: Timestamp(100),
        max_ts: Timestamp(200),
        bounds: crate::StoredBounds::of_keys(Pk::Int(-5), Pk::Int(5)),
        deletes_lsn: Lsn(20),
        deleted_rows: 1,
        files: vec![file(FileRole::Columns), file(FileRole::Keys)],
        indexes: Vec::new(),
        level: 0,
        clustering_run: None,
        mixed: Vec::new(),
        created: Timestamp(300),
        retired_at: None,
        sector: Sector::ROOT,
        first_delete: None,
        fields: Vec::new(),
        updates: None,
    }
}

/// The first manifest of a branch of `parent`: other ids, the same objects.
pub(crate) fn branch(parent: &Manifest, collection: i64) -> Manifest {
    let mut segments = parent.segments.clone();
    for segment in &mut segments {
        segment.id.0 += 100 * collection;
        for index in &mut segment.indexes {
            index.index.0 += 100 * collection;
        }
    }
    Manifest {
        shard: ShardId {
            collection: CollectionId(collection),
            ..parent.shard
        },
        version: ManifestVersion(1),
        segments,
        delete_logs: Vec::new(),
        parked: Vec::new(),
        previous: None,
        ..parent.clone()
    }
}

/// A manifest in which every field is set.
pub(crate) fn manifest() -> Manifest {
    let mut full = segment(42);
    let id = full.id;
    for role in [FileRole::Vector(FieldId(101)), FileRole::Deletes] {
        let path = paths::segment_file(SHARD, id, Epoch(3), 1, role);
        full.files.push(FileEntry {
            role,
            object: object(path),
        });
    }
    full.bounds = crate::StoredBounds::of_keys(Pk::Str("a".into()), Pk::Str("\u{e9}".into()));
    full.level = 2;
    full.indexes = vec![IndexEntry {
        index: IndexId(5),
        field: FieldId(101),
        kind: "HNSW".to_owned(),
        build: 9,
        object: object(paths::index_file(SHARD, id, IndexId(5), 9)),
    }];
    Manifest {
        shard: SHARD,
        version: ManifestVersion(6),
        epoch: Epoch(3),
        covers_lsn: Lsn(20),
        covers_ts: Timestamp(250),
        segments: vec![full, segment(43)],
        parked: Vec::new(),
        delete_logs: vec![DeleteLogEntry {
            object: object(paths::delete_log(SHARD, Lsn(11), Lsn(20), Epoch(3), 0)),
            first_lsn: Lsn(11),
            last_lsn: Lsn(20),
            min_ts: Timestamp(210),
            max_ts: Timestamp(240),
            count: 4,
            updates: 0,
        }],
        truncated: Some(Timestamp(50)),
        complete_from: Timestamp(60),
        created: Timestamp(400),
        previous: Some(Previous {
            version: ManifestVersion(5),
            object: object(paths::manifest(SHARD, ManifestVersion(5), Epoch(2), 0xabc)),
        }),
    }
}
