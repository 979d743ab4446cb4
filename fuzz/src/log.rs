//! Log records, and directories of log files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_crypto::FixedKeys;
use holdfast_storage::{archive::ArchivedRecord, parked};
use holdfast_types::{
    ChannelId, CollectionId, DataType, Epoch, Lsn, PartitionId, PkList, Timestamp,
};
use holdfast_wal::{
    AppendError, EncodedRecord, EncodedRows, LocalWal, Record, Wal, WalError, WritePart,
    local::Options,
    record::{EncryptedRecord, ImportPart, ImportRecord},
};
use tempfile::TempDir;

use crate::{
    checksums, edits, sample,
    stored::{ENVELOPE_BYTES, block_on},
};

static RECORD: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let schema = sample::schema(DataType::Int64);
    let rows = EncodedRows::encode(sample::rows(&schema, 9)).expect("the sample can be encoded");
    let part = |shard, rows, deletes| WritePart {
        shard,
        partition: PartitionId(7),
        rows,
        deletes: Some(deletes),
        updates: None,
    };
    let parts = [
        part(0, Some(rows), PkList::Int(vec![1, -1])),
        part(1, None, PkList::Str(vec!["a".into(), "".into()])),
    ];
    let record = EncodedRecord::write(CollectionId(5), Some((1, 2)), &parts);
    record.with_timestamp(Timestamp(1 << 40)).to_vec()
});

static IMPORT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let part = ImportPart {
        shard: 0,
        partition: PartitionId(7),
        keys: PkList::Int(vec![1, -1]),
        // A segment with its id and its range of keys.
        segments: vec![Bytes::from_static(
            b"\x08\x01\x3a\x03\x12\x01a\x42\x03\x12\x01b",
        )],
        rows: Vec::new(),
    };
    let record = EncodedRecord::import(&ImportRecord {
        ts: Timestamp::ZERO,
        collection: CollectionId(5),
        request: Some((1, 2)),
        parts: vec![part],
    });
    record.with_timestamp(Timestamp(1 << 40)).to_vec()
});

/// Stored, because each encryption gives other bytes.
const ENCRYPTED: &[u8] = include_bytes!("../../crates/log/wal/src/record/encrypted.golden");

/// Decrypts a record, and decodes an object in which it is parked. No edit changes what a record means.
fn encrypted_record(input: &[u8]) {
    let key = FixedKeys::data_key(1);
    let decrypt = |bytes: Bytes| {
        let record = EncryptedRecord::parse(&bytes).ok()??;
        drop(record.receipt().map(|receipt| receipt.decrypt(&key)));
        record.decrypt(&key).ok()
    };
    if let Some(record) = decrypt(edits::file(ENCRYPTED, input, |_| {}).into()) {
        assert_eq!(Some(record), decrypt(ENCRYPTED.into()));
    }
    let object = parked::encode(&[ArchivedRecord {
        lsn: Lsn(5),
        epoch: Epoch(2),
        payload: ENCRYPTED.into(),
    }]);
    let edited = edits::file(&object[ENVELOPE_BYTES..], input, |_| {});
    if let Ok(records) = parked::decode(&checksums::envelope(*b"HFPK", &edited).into()) {
        assert_eq!(parked::decode(&parked::encode(&records)), Ok(records));
    }
}

/// Decodes a record. Every row of an accepted record can be read, and encoded again.
pub fn record(input: &[u8]) {
    encrypted_record(input);
    let import = Bytes::from(edits::file(&IMPORT, input, |_| {}));
    drop(holdfast_storage::imported::objects(&import));
    drop(Record::decode(import));
    let bytes = edits::file(&RECORD, input, |_| {});
    let Ok(record) = Record::decode(Bytes::from(bytes)) else {
        return;
    };
    for batch in record.parts().iter().filter_map(|p| p.rows.as_ref()) {
        for column in batch.columns() {
            drop(PkList::from_array(&**column));
            drop(
                column
                    .slice(0, column.len().min(3))
                    .to_data()
                    .validate_full(),
            );
        }
        drop(EncodedRows::encode(batch.clone()));
    }
}

fn options() -> Options {
    Options {
        segment_bytes: 64 << 10,
        reserve_bytes: 0,
        ..Options::default()
    }
}

fn directory_in_memory() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        tempfile::tempdir_in(memory)
    } else {
        tempfile::tempdir()
    }
    .expect("a temporary directory can be made")
}

const CHANNEL: ChannelId = ChannelId(0);

fn log_files(root: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(root.join("channel-0"))
        .expect("the channel has a directory")
        .map(|entry| entry.expect("its entries can be listed").path())
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .collect();
    files.sort();
    files
}

/// A log by two writers, in one file.
static LOG: LazyLock<(String, Vec<u8>)> = LazyLock::new(|| {
    let root = directory_in_memory();
    for epoch in 1..=2 {
        let wal = LocalWal::open(root.path(), options()).expect("a new directory can be opened");
        block_on(async {
            let (writer, _) = wal
                .open_writer(CHANNEL, Epoch(epoch))
                .await
                .expect("a new epoch");
            for payload in [vec![b'a'; 10], vec![b'b'; 5_000], Vec::new()] {
                writer
                    .append(payload.into())
                    .1
                    .await
                    .expect("there is free space");
            }
        });
    }
    let file = log_files(root.path()).pop().expect("there is a log file");
    let name = file
        .file_name()
        .expect("it has a name")
        .to_string_lossy()
        .into_owned();
    (name, fs::read(&file).expect("it can be read"))
});

/// Opens a directory whose log file is the input, like a new writer, and reads all of it. If the
/// log is accepted, every record up to its reported end must be there, and it must take another
/// one.
pub fn directory(input: &[u8]) {
    let (name, valid) = &*LOG;
    let mut bytes = edits::file(valid, input, checksums::log_file);
    bytes.truncate(1 << 20);
    let root = directory_in_memory();
    let channel = root.path().join("channel-0");
    fs::create_dir(&channel).expect("the directory is new");
    fs::write(channel.join(name), bytes).expect("there is free space");
    let wal = LocalWal::open(root.path(), options()).expect("no other process uses the directory");
    block_on(async {
        let (writer, last) = match wal.open_writer(CHANNEL, Epoch(u64::MAX - 1)).await {
            Ok(opened) => opened,
            Err(error) => {
                // This is how a panic in a thread of the log appears here.
                assert!(
                    !matches!(
                        error,
                        WalError::Io {
                            doing: "finish work on",
                            ..
                        }
                    ),
                    "{error}"
                );
                return;
            }
        };
        let Ok(mut entries) = wal.tail(CHANNEL, Lsn(1)).await else {
            return;
        };
        let mut next = None;
        while next.unwrap_or(Lsn(1)) <= last {
            let waiting = tokio::time::timeout(Duration::from_secs(5), entries.next()).await;
            let Some(entry) = waiting.expect("a record that the log counts is there") else {
                return;
            };
            let Ok(entry) = entry else { return };
            assert!(
                next.is_none_or(|n| n == entry.lsn),
                "records follow each other"
            );
            next = Some(entry.lsn.next());
        }
        match writer.append(Bytes::from_static(b"more")).1.await {
            Ok(lsn) => assert_eq!(lsn, last.next()),
            Err(error) => assert!(matches!(error, AppendError::Full(_)), "{error}"),
        }
    });
}
