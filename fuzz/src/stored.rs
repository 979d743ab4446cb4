//! Manifests, their pointers, delete logs, the archive and the catalog.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use holdfast_crypto::FixedKeys;
use holdfast_meta::{
    Catalog, DEFAULT_DATABASE, MemoryStore, MetaStore, NewCollection, Txn, envelope, keys,
};
use holdfast_storage::{
    DeleteLogEntry, Digest, FileEntry, IndexEntry, Manifest, Manifests, ObjectInfo, ObjectPath,
    SegmentEntry, Store,
    archive::{ArchivedRecord, FlushMark, codec as archive},
    decode_manifest,
    delete_log::{self, DeleteLog},
    encode_manifest,
    envelope::{claimed_version, seal},
    paths,
};
use holdfast_types::{
    ChannelId, CollectionId, Epoch, FieldId, FileRole, IndexId, Lsn, ManifestVersion, PartitionId,
    Pk, PkList, Sector, SegmentId, ShardId, Timestamp,
};
use prost::Message;

use crate::{checksums, edits, sample};

const SHARD: ShardId = ShardId {
    collection: CollectionId(7),
    index: 1,
};
pub(crate) const ENVELOPE_BYTES: usize = 20;
const ENCRYPTED_MANIFEST: &[u8] =
    include_bytes!("../../crates/persistence/storage/src/codec/golden/manifest-5.bin");

fn object(path: ObjectPath) -> ObjectInfo {
    ObjectInfo {
        blake3: Digest::of(path.as_str().as_bytes()),
        size: 10,
        path,
        encryption: None,
    }
}

static MANIFEST: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let id = SegmentId(42);
    let roles = [
        FileRole::Columns,
        FileRole::Keys,
        FileRole::Vector(FieldId(101)),
        FileRole::Deletes,
    ];
    let files = roles.map(|role| FileEntry {
        role,
        object: object(paths::segment_file(SHARD, id, Epoch(3), 0, role)),
    });
    let manifest = Manifest {
        shard: SHARD,
        version: ManifestVersion(1),
        epoch: Epoch(3),
        covers_lsn: Lsn(30),
        covers_ts: Timestamp(400),
        segments: vec![SegmentEntry {
            id,
            partition: PartitionId(2),
            rows: 10,
            bytes: 40,
            saved_bytes: Vec::new(),
            min_ts: Timestamp(100),
            max_ts: Timestamp(200),
            bounds: holdfast_storage::StoredBounds::of_keys(Pk::Int(-5), Pk::Int(5)),
            deletes_lsn: Lsn(20),
            deleted_rows: 1,
            fields: vec![FieldId(100), FieldId(101)],
            files: files.into(),
            indexes: vec![IndexEntry {
                index: IndexId(9),
                field: FieldId(101),
                kind: "HNSW".to_owned(),
                build: 1,
                object: object(paths::index_file(SHARD, id, IndexId(9), 1)),
            }],
            level: 0,
            clustering_run: None,
            mixed: Vec::new(),
            created: Timestamp(300),
            retired_at: None,
            sector: Sector::ROOT,
            first_delete: None,
            updates: None,
        }],
        parked: Vec::new(),
        delete_logs: vec![DeleteLogEntry {
            object: object(paths::delete_log(SHARD, Lsn(21), Lsn(30), Epoch(3), 0)),
            first_lsn: Lsn(21),
            last_lsn: Lsn(30),
            min_ts: Timestamp(210),
            max_ts: Timestamp(400),
            count: 2,
            updates: 0,
        }],
        truncated: Some(Timestamp(50)),
        complete_from: Timestamp(60),
        created: Timestamp(500),
        previous: None,
    };
    let bytes = encode_manifest(&manifest);
    decode_manifest(&bytes).expect("the sample is a manifest");
    bytes.to_vec()
});

static MIXED_MANIFEST: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let sample = decode_manifest(&MANIFEST.clone().into());
    let mut manifest = sample.expect("the sample is a manifest");
    manifest.segments[0].mixed = vec![(PartitionId(2), 6), (PartitionId(5), 3)];
    encode_manifest(&manifest).to_vec()
});

/// Decodes a manifest. An accepted manifest must be the same after encoding and decoding it again.
pub fn manifest(input: &[u8]) {
    let payload = &MANIFEST[ENVELOPE_BYTES..];
    let bytes = match input.first() {
        // Version 5 has encrypted files.
        Some(mode) if mode & 18 == 18 => {
            let edited = edits::file(&ENCRYPTED_MANIFEST[ENVELOPE_BYTES..], input, |_| {});
            seal(*b"HFMN", 5, &edited).to_vec()
        }
        // Version 3 may have mixed segments.
        Some(mode) if mode & 14 == 14 => {
            let edited = edits::file(&MIXED_MANIFEST[ENVELOPE_BYTES..], input, |_| {});
            seal(*b"HFMN", 3, &edited).to_vec()
        }
        // Version 2 may name the files of other collections.
        Some(mode) if mode & 6 == 6 => {
            let edited = edits::file(payload, input, |_| {});
            seal(*b"HFMN", 2, &edited).to_vec()
        }
        Some(mode) if mode & 2 != 0 => {
            checksums::envelope(*b"HFMN", &edits::file(payload, input, |_| {}))
        }
        _ => edits::file(&MANIFEST, input, |_| {}),
    };
    if let Ok(manifest) = decode_manifest(&bytes.into()) {
        let again = decode_manifest(&encode_manifest(&manifest));
        assert_eq!(again, Ok(manifest));
    }
}

/// Runs `work` on its own runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime can be made")
        .block_on(work)
}

static STORE: LazyLock<(tempfile::TempDir, Arc<Store>)> = LazyLock::new(|| {
    let root = tempfile::tempdir().expect("a temporary directory can be made");
    let store = Store::open_local(root.path()).expect("the directory is new");
    (root, Arc::new(store))
});

/// Reads a pointer to a manifest.
pub fn pointer(input: &[u8]) {
    let valid = {
        use holdfast_proto::persisted::manifest as pb;
        pb::Pointer {
            version: 1,
            epoch: 3,
            manifest: None,
        }
        .encode_to_vec()
    };
    let bytes = match input.first() {
        Some(mode) if mode & 2 != 0 => {
            checksums::envelope(*b"HFMP", &edits::file(&valid, input, |_| {}))
        }
        _ => edits::file(&valid, input, |_| {}),
    };
    block_on(async {
        let meta = Arc::new(MemoryStore::new());
        let put = Txn::new().put(keys::manifest(SHARD), Bytes::from(bytes));
        let _done = meta
            .txn(put)
            .await
            .expect("the store in memory accepts every value");
        drop(
            Manifests::new(meta, Arc::clone(&STORE.1))
                .version(SHARD)
                .await,
        );
    });
}

static DELETES: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let timestamps = vec![Timestamp(1), Timestamp(1), Timestamp(9)];
    let ints = PkList::Int(vec![3, -3, i64::MAX]);
    let texts = PkList::Str(vec!["a".into(), "".into(), "äöü".into()]);
    [ints, texts].map(|keys| delete_log::encode(&DeleteLog::new(keys, timestamps.clone())).to_vec())
});

/// Decodes a delete log. An accepted one must be encoded to the same bytes.
pub fn delete_log(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let valid = &DELETES[usize::from(which & 1)];
    let bytes = match input.first() {
        Some(mode) if mode & 2 != 0 => checksums::envelope(
            *b"HFDL",
            &edits::file(&valid[ENVELOPE_BYTES..], input, |_| {}),
        ),
        _ => edits::file(valid, input, |_| {}),
    };
    let path = paths::delete_log(SHARD, Lsn(1), Lsn(2), Epoch(1), 0);
    let bytes = Bytes::from(bytes);
    if let Ok(log) = delete_log::decode(&path, &bytes) {
        let runs: usize = log.runs().map(|(_, keys)| keys.len()).sum();
        assert_eq!(runs, log.len());
        assert_eq!(delete_log::encode(&log), bytes);
    }
}

/// Decrypts an object of two chunks. Only the unchanged one is accepted.
pub fn encrypted_object(input: &[u8]) {
    static VALID: LazyLock<Vec<u8>> =
        LazyLock::new(|| FixedKeys::data_key(1).encrypt_object(vec![7; 4200]).1);
    let bytes = edits::file(&VALID, input, |_| {});
    assert_eq!(
        FixedKeys::data_key(1).decrypt_object(&bytes).is_ok(),
        bytes == *VALID
    );
}

/// A file of records, a flush mark, and compressed files of text and of floats.
static ARCHIVED: LazyLock<[Bytes; 4]> = LazyLock::new(|| {
    let records = (5..8).map(|lsn| ArchivedRecord {
        lsn: Lsn(lsn),
        epoch: Epoch(3),
        payload: Bytes::from_static(b"record"),
    });
    let file = archive::RecordFile {
        server: Some([7; 16]),
        channel: ChannelId(1),
        timeline: 2,
        records: records.collect(),
    };
    let mark = FlushMark {
        lsn: Lsn(5),
        end: Lsn(7),
        ts: Timestamp(400),
        shards: BTreeMap::from([(ShardId { index: 0, ..SHARD }, Lsn(0)), (SHARD, Lsn(4))]),
    };
    let compressed = |payload: Vec<u8>| {
        let mut file = file.clone();
        file.records[1].payload = payload.into();
        archive::compress_records(&file)
    };
    let floats = (1..500_u16).flat_map(|i| f32::from(i).sin().to_le_bytes());
    [
        archive::encode_records(&file),
        archive::encode_mark(&mark),
        compressed(b"a passage, ".repeat(100)),
        compressed(floats.collect()),
    ]
});

/// Decodes an object of the archive. An accepted one must be encoded to the same bytes, unless
/// it is compressed, and must survive compression.
pub fn archive_object(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let valid = &ARCHIVED[usize::from(which) % ARCHIVED.len()];
    let bytes = match input.first() {
        Some(mode) if mode & 2 != 0 => seal(
            *valid.first_chunk().expect("it begins with its magic"),
            claimed_version(valid).expect("it has a header"),
            &edits::file(&valid[ENVELOPE_BYTES..], input, |_| {}),
        ),
        _ => edits::file(valid, input, |_| {}).into(),
    };
    if let Ok(file) = archive::decode_records(&bytes) {
        if claimed_version(&bytes) < Some(3) {
            assert_eq!(archive::encode_records(&file), bytes);
        }
        let compressed = archive::compress_records(&file);
        assert_eq!(archive::decode_records(&compressed), Ok(file));
    }
    if let Ok(mark) = archive::decode_mark(&bytes) {
        assert_eq!(archive::encode_mark(&mark), bytes);
    }
}

/// The keys and values of a catalog with one collection.
static CATALOG: LazyLock<Vec<(String, Vec<u8>)>> = LazyLock::new(|| {
    block_on(async {
        let store = Arc::new(MemoryStore::new());
        let catalog = Catalog::open(store.clone(), Timestamp(1))
            .await
            .expect("a new catalog");
        let new = NewCollection {
            name: "books".to_owned(),
            schema: sample::every_type(),
            shards: vec![ChannelId(0), ChannelId(0)],
            consistency: 2,
            properties: BTreeMap::from([("collection.ttl.seconds".to_owned(), "60".to_owned())]),
            num_partitions: 0,
            partitions: vec!["_default".to_owned()],
        };
        catalog
            .create_collection(DEFAULT_DATABASE, &new, Timestamp(2))
            .await
            .expect("a new name");
        let range = store.range("").await.expect("the store in memory answers");
        range
            .items
            .into_iter()
            .map(|item| {
                let payload = envelope::open(&item.key, &item.value).expect("the catalog wrote it");
                (item.key, payload.to_vec())
            })
            .collect()
    })
});

/// Opens a catalog in which one value is the input.
pub fn catalog(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let changed = usize::from(which) % CATALOG.len();
    block_on(async {
        let store = Arc::new(MemoryStore::new());
        let mut txn = Txn::new();
        for (i, (key, payload)) in CATALOG.iter().enumerate() {
            let payload = if i == changed {
                edits::file(payload, input, |_| {})
            } else {
                payload.clone()
            };
            txn = txn.put(key, envelope::seal(key, &payload));
        }
        let _done = store
            .txn(txn)
            .await
            .expect("the store in memory accepts every value");
        if let Ok(catalog) = Catalog::open(store, Timestamp(3)).await {
            for collection in catalog.snapshot().collections() {
                let _key = collection.schema.primary();
                for id in collection.shard_ids() {
                    assert_eq!(id.collection, collection.id);
                }
            }
            drop(catalog.allocate_ids(3).await);
        }
    });
}
