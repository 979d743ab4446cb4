//! Compressed files: their bytes, the level that allows them, and the memory of their readers.

use futures::TryStreamExt;
use holdfast_meta::{Catalog, MemoryStore, MetaStore};
use holdfast_runtime::MemoryBudget;

use super::*;
use crate::{compression::tests::noise, envelope};

const SERVER: ServerId = *b"0123456789abcdef";
/// The records 5 and 6 of [`repeated`], a hundred times each. Another release of zstd may write other
/// bytes, but all must read these.
const GOLDEN: &str = "\
    48464152030000004d00000000000000c9829b2e0200000094020000014000000028b52ffd609401b5010024\
    0230313233343536373839616263646566030000000200050001002c010000323a3536060026ba2a3b4b0626\
    3a6500c66060036802";

/// The archive of a server.
struct Server {
    archive: Archive,
    _catalog: Arc<Catalog>,
    _dir: tempfile::TempDir,
}

impl Server {
    async fn start(budget: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let catalog = Catalog::open(meta, Timestamp(1));
        let catalog = catalog.await.unwrap();
        let archive = Archive {
            server: Some(SERVER),
            ..archive(&dir, 2)
        };
        archive.store.attach(&catalog, &MemoryBudget::new(budget));
        Self {
            archive,
            _catalog: catalog,
            _dir: dir,
        }
    }

    async fn files(&self) -> Vec<ArchivedFile> {
        self.archive.list().await.unwrap().files_in_use()
    }

    async fn versions(&self) -> Vec<u32> {
        let mut versions = Vec::new();
        for file in self.files().await {
            let bytes = self.archive.store.get_named(&file.name()).await.unwrap();
            versions.extend(envelope::claimed_version(&bytes));
        }
        versions
    }
}

/// Records of timeline 2 whose three bytes are repeated.
fn repeated(positions: RangeInclusive<u64>, times: usize) -> Vec<ArchivedRecord> {
    let mut records = records(2, positions);
    for record in &mut records {
        record.payload = record.payload.repeat(times).into();
    }
    records
}

fn golden() -> Bytes {
    let byte = |at: usize| u8::from_str_radix(&GOLDEN[at..at + 2], 16).unwrap();
    (0..GOLDEN.len()).step_by(2).map(byte).collect()
}

#[test]
fn version_3_is_read_from_these_bytes() {
    let file = RecordFile {
        server: Some(SERVER),
        channel: CHANNEL,
        timeline: 2,
        records: repeated(5..=6, 100),
    };
    let written = codec::compress_records(&file);
    // The version, and then the number of records, their bytes, and the kind of the block.
    assert_eq!(written[..8], golden()[..8]);
    assert_eq!(written[20..29], golden()[20..29]);
    assert_eq!(codec::decode_records(&written).as_ref(), Ok(&file));
    assert_eq!(codec::decode_records(&golden()), Ok(file));
}

#[tokio::test]
async fn files_are_compressed_if_that_gains() {
    let server = Server::start(u64::MAX).await;
    let archive = &server.archive;
    let mut all = repeated(1..=3, 1_000);
    all[2].payload = noise(3_000).into();
    archive.put(all[..1].to_vec()).await.unwrap();
    archive.put(all[1..2].to_vec()).await.unwrap();
    archive.put(all[2..].to_vec()).await.unwrap();
    assert_eq!(server.versions().await, [3, 3, 2]);
    assert_eq!(read(archive, 1).await, (all, None));
}

#[tokio::test]
async fn batches_and_combined_files_are_limited_by_their_decompressed_size() {
    let server = Server::start(u64::MAX).await;
    let archive = &server.archive;
    for lsn in 1..=8 {
        let times = if lsn <= 5 { 2 << 20 } else { 1_000 };
        archive.put(repeated(lsn..=lsn, times)).await.unwrap();
    }
    let batches = archive.read(Lsn(1)).map_ok(|batch| batch.len());
    assert_eq!(batches.try_collect::<Vec<_>>().await.unwrap(), [2, 2, 4]);
    assert!(archive.clean_up(Lsn(0)).await.unwrap());
    let files = server.files().await;
    let ends = Vec::from_iter(files.iter().map(|it| it.positions().end().0));
    assert_eq!(ends, [1, 2, 3, 4, 5, 8]);
    assert_eq!(server.versions().await, [3; 6]);
    assert_eq!(read(archive, 6).await, (repeated(6..=8, 1_000), None));
}

#[tokio::test]
async fn a_file_beyond_the_memory_budget_is_refused_but_not_called_damaged() {
    let server = Server::start(1 << 20).await;
    server.archive.put(repeated(1..=1, 1 << 20)).await.unwrap();
    let verified = server.archive.verify(server.files().await[0]).await;
    assert!(matches!(verified, Err(StorageError::NoMemory { .. })));
}

#[tokio::test]
async fn hostile_contents_with_a_right_checksum_are_damage_that_can_be_repaired() {
    let server = Server::start(1 << 20).await;
    let archive = &server.archive;
    let records = repeated(5..=6, 100);
    archive.put(records.clone()).await.unwrap();
    let file = server.files().await[0];
    // The offset in the payload, the number that is written there, and the error.
    let cases = [
        (0, 1, "does not have 1 records"),
        (0, 3, "does not have 3 records"),
        (0, u32::MAX, "too many for a compressed file"),
        (4, u32::MAX, "more than the maximum"),
        (4, 100, "zstd: "),
        (13, 0, "zstd: "),
    ];
    for (at, number, expected) in cases {
        let mut payload = golden()[envelope::HEADER_BYTES..].to_vec();
        payload[at..at + 4].copy_from_slice(&number.to_le_bytes());
        let hostile = envelope::seal(*b"HFAR", 3, &payload);
        let name = file.name();
        archive.store.put_named(&name, hostile).await.unwrap();
        let error = archive.verify(file).await.unwrap_err();
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    archive.rewrite(file, records.clone()).await.unwrap();
    assert_eq!(archive.verify(file).await.unwrap(), records);
}
