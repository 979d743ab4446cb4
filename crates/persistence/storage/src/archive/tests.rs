//! The archive over a folder: overlaps, gaps, damage, timelines and clean-up.

mod compressed;

use std::{iter, ops::RangeInclusive};

use futures::StreamExt;
use holdfast_types::CollectionId;
use proptest::prelude::*;

use super::{codec::RecordFile, *};
use crate::timeline::Timeline;

const CHANNEL: ChannelId = ChannelId(3);

fn archive(dir: &tempfile::TempDir, timeline: u64) -> Archive {
    let store = Arc::new(Store::open_local(dir.path()).unwrap());
    Archive::new(store, Timeline::anonymous(timeline), CHANNEL)
}

/// Records that name the timeline in which they were appended.
fn records(timeline: u64, positions: RangeInclusive<u64>) -> Vec<ArchivedRecord> {
    let record = |lsn| ArchivedRecord {
        lsn: Lsn(lsn),
        epoch: Epoch(1),
        payload: format!("{timeline}:{lsn}").into(),
    };
    positions.map(record).collect()
}

async fn put(archive: &Archive, files: impl IntoIterator<Item = RangeInclusive<u64>>) {
    for positions in files {
        archive
            .put(records(archive.timeline, positions))
            .await
            .unwrap();
    }
}

fn mark(lsn: u64) -> FlushMark {
    let shard = ShardId {
        collection: CollectionId(7),
        index: 1,
    };
    FlushMark {
        lsn: Lsn(lsn),
        end: Lsn(9),
        ts: Timestamp(400),
        shards: BTreeMap::from([(shard, Lsn(2))]),
    }
}

/// The records from `from` on, and the error that ends them.
async fn read(archive: &Archive, from: u64) -> (Vec<ArchivedRecord>, Option<String>) {
    let mut batches = archive.read(Lsn(from));
    let mut all = Vec::new();
    while let Some(batch) = batches.next().await {
        match batch {
            Ok(batch) => all.extend(batch),
            Err(error) => return (all, Some(error.to_string())),
        }
    }
    (all, None)
}

/// The objects as `timeline/file`, without leading zeros.
async fn objects(archive: &Archive) -> Vec<String> {
    let overview = archive.overview().await.unwrap();
    let files = archive.files_in(&overview.folders).await.unwrap();
    let names = files.into_iter().chain(overview.names);
    let short = names.map(|(Name { timeline, kind, .. }, _)| match kind {
        Kind::Records { first, last, .. } => format!("{timeline}/{first}-{last}"),
        Kind::Mark(lsn) => format!("{timeline}/flushed.{lsn}"),
        Kind::Fork { parent, last } => format!("{timeline}/fork.{parent}.{last}"),
        Kind::Filtered { first, last, .. } => format!("{timeline}/{first}-{last}.filtered"),
    });
    let mut short: Vec<String> = short.collect();
    short.sort();
    short
}

#[test]
fn version_1_is_read_and_written_as_these_bytes() {
    let hex = |bytes: &Bytes| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
    let file = RecordFile {
        server: None,
        channel: CHANNEL,
        timeline: 2,
        records: records(2, 5..=6),
    };
    let bytes = codec::encode_records(&file);
    assert_eq!(
        hex(&bytes),
        "48464152010000003200000000000000821b7cd80300000002000000000000000500000000000000\
         010000000000000003000000323a35010000000000000003000000323a36"
    );
    assert_eq!(codec::decode_records(&bytes), Ok(file));
    let bytes = codec::encode_mark(&mark(5));
    assert_eq!(
        hex(&bytes),
        "4846414d010000002c00000000000000efd8029e0500000000000000090000000000000090010000\
         000000000700000000000000010000000200000000000000"
    );
    assert_eq!(codec::decode_mark(&bytes), Ok(mark(5)));
}

#[test]
fn version_2_is_the_id_of_the_server_before_the_contents_of_version_1() {
    const ENVELOPE_BYTES: usize = 20;
    let mut file = RecordFile {
        server: None,
        channel: CHANNEL,
        timeline: 2,
        records: records(2, 5..=6),
    };
    let version_1 = codec::encode_records(&file);
    file.server = Some(*b"0123456789abcdef");
    let version_2 = codec::encode_records(&file);
    assert_eq!(&version_2[..8], b"HFAR\x02\0\0\0");
    let contents = [b"0123456789abcdef", &version_1[ENVELOPE_BYTES..]].concat();
    assert_eq!(version_2[ENVELOPE_BYTES..], contents);
    assert_eq!(codec::decode_records(&version_2), Ok(file));
}

#[tokio::test]
async fn a_gap_is_named_after_the_records_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let archive = archive(&dir, 0);
    assert_eq!(read(&archive, 1).await, (Vec::new(), None));
    put(&archive, [1..=4, 3..=6, 10..=12]).await;
    let gap = "the archive of channel 3 has a gap: it lacks records 7 to 9".to_owned();
    assert_eq!(read(&archive, 2).await, (records(0, 2..=6), Some(gap)));
    assert_eq!(read(&archive, 11).await, (records(0, 11..=12), None));
    assert_eq!(archive.list().await.unwrap().last_missing(), Lsn(9));
}

#[tokio::test]
async fn a_damaged_or_misplaced_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let archive = archive(&dir, 0);
    put(&archive, [1..=2, 3..=4, 5..=6]).await;
    let file = |first, last| {
        let start = Lsn(1);
        let first = Lsn(first);
        let last = Lsn(last);
        archive
            .name(Kind::Records { start, first, last })
            .to_string()
    };
    let other = std::fs::read(dir.path().join(file(1, 2))).unwrap();
    for bytes in [&other[..], &other[..30]] {
        std::fs::write(dir.path().join(file(3, 4)), bytes).unwrap();
        let (found, error) = read(&archive, 1).await;
        assert_eq!(found, records(0, 1..=2));
        let expect = format!("{} is damaged", file(3, 4));
        assert!(error.unwrap().contains(&expect));
        assert!(!archive.clean_up(Lsn(0)).await.unwrap());
    }
}

#[tokio::test]
async fn a_timeline_has_the_records_of_earlier_ones_only_up_to_its_fork() {
    let dir = tempfile::tempdir().unwrap();
    let [first, given_up, second, third] = [0, 1, 2, 3].map(|timeline| archive(&dir, timeline));
    put(&first, [1..=3, 4..=8, 9..=9]).await;
    first.put_mark(&mark(7)).await.unwrap();
    assert_eq!(read(&second, 1).await, (Vec::new(), None));
    first.fork(given_up.timeline, Lsn(2)).await.unwrap();
    let newest =
        async || Archive::newest(Arc::clone(&first.store), Timeline::anonymous(0), CHANNEL).await;
    assert_eq!(newest().await.unwrap().timeline, 0);
    first.fork(second.timeline, Lsn(5)).await.unwrap();
    put(&second, iter::once(6..=7)).await;
    assert_eq!(newest().await.unwrap().timeline, 2);
    second.fork(third.timeline, Lsn(6)).await.unwrap();
    put(&third, iter::once(7..=8)).await;
    let history = [records(0, 1..=5), records(2, 6..=6), records(3, 7..=8)].concat();
    assert_eq!(read(&third, 1).await, (history.clone(), None));
    assert_eq!(third.list().await.unwrap().marked(), Lsn(0));

    // An owner of the first timeline that still runs leaves the others alone.
    first.clean_up(Lsn(0)).await.unwrap();
    third.clean_up(Lsn(0)).await.unwrap();
    assert_eq!(read(&third, 1).await, (history, None));
    third.put_mark(&mark(8)).await.unwrap();
    third.clean_up(Lsn(8)).await.unwrap();
    assert_eq!(objects(&third).await, ["3/flushed.8", "3/fork.2.6"]);
}

#[tokio::test]
async fn only_what_a_mark_covers_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let archive = archive(&dir, 0);
    put(&archive, [1..=4, 5..=6]).await;
    archive.clean_up(Lsn(6)).await.unwrap();
    assert_eq!(read(&archive, 1).await, (records(0, 1..=6), None));
    for lsn in [2, 4, 6] {
        archive.put_mark(&mark(lsn)).await.unwrap();
    }
    archive.clean_up(Lsn(6)).await.unwrap();
    assert_eq!(objects(&archive).await, ["0/flushed.4", "0/flushed.6"]);
    // That is not mistaken for the end of the archive.
    let (_, error) = read(&archive, 3).await;
    assert!(error.unwrap().ends_with("it lacks records 3 to 6"));
    assert_eq!(read(&archive, 7).await, (Vec::new(), None));
    let listing = archive.list().await.unwrap();
    let marks = archive.read_marks(&listing).await.unwrap();
    assert_eq!(marks, [mark(4), mark(6)]);
}

#[tokio::test]
async fn small_files_are_combined_while_somebody_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    let archive = archive(&dir, 0);
    put(&archive, (1..=40).map(|lsn| lsn..=lsn)).await;
    let mut batches = archive.read(Lsn(1));
    let mut found = batches.next().await.unwrap().unwrap();
    assert!(found.len() < 40);
    assert!(archive.clean_up(Lsn(0)).await.unwrap());
    assert_eq!(objects(&archive).await.len(), 41);
    assert!(!archive.clean_up(Lsn(0)).await.unwrap());
    assert_eq!(objects(&archive).await, ["0/1-40"]);
    found.extend(batches.next().await.unwrap().unwrap());
    assert_eq!(found, records(0, 1..=40));
    // The large file is not written again for two more records.
    put(&archive, [41..=41, 42..=42]).await;
    while archive.clean_up(Lsn(0)).await.unwrap() {}
    assert_eq!(objects(&archive).await, ["0/1-40", "0/41-42"]);
}

/// An owner that begins another folder after three files.
fn with_small_folders(dir: &tempfile::TempDir) -> Archive {
    Archive {
        folder_files: 3,
        ..archive(dir, 0)
    }
}

#[tokio::test]
async fn readers_owners_and_the_clean_up_never_list_the_middle_of_a_long_archive() {
    let dir = tempfile::tempdir().unwrap();
    let first = with_small_folders(&dir);
    put(&first, (1..=32).map(|lsn| lsn..=lsn)).await;
    first.put_mark(&mark(30)).await.unwrap();
    assert_eq!(read(&first, 1).await, (records(0, 1..=32), None));
    // Whoever lists this folder sees a file that does not exist, and an end beyond the real one.
    let start = Lsn(16);
    let last = Lsn(99);
    let trap = first.name(Kind::Records {
        start,
        first: start,
        last,
    });
    let trap = dir.path().join(trap.to_string());
    std::fs::write(&trap, "not a file of records").unwrap();
    assert_eq!(first.list().await.unwrap().last(), last);

    assert_eq!(read(&first, 25).await, (records(0, 25..=32), None));
    let early = first.read(Lsn(2)).next().await.unwrap().unwrap();
    assert_eq!(early, records(0, 2..=9));
    let next = with_small_folders(&dir);
    assert_eq!(next.resume().await.unwrap().last(), Lsn(32));
    put(&next, [33..=33, 34..=34]).await;
    while next.clean_up(Lsn(7)).await.unwrap() {}
    std::fs::remove_file(trap).unwrap();
    let left = objects(&next).await;
    assert!(left.contains(&"0/31-33".to_owned()) && !left.contains(&"0/32-32".to_owned()));
    assert_eq!(next.list().await.unwrap().runs(), [Lsn(8)..=Lsn(34)]);
    assert_eq!(next.overview().await.unwrap().folders.len(), 10);
}

#[tokio::test]
async fn a_folder_that_a_replaced_owner_or_a_crash_has_begun_hides_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let old = with_small_folders(&dir);
    let new = with_small_folders(&dir);
    put(&old, iter::once(1..=1)).await;
    put(&new, [2..=6, 7..=9]).await;
    put(&old, [2..=2, 3..=3, 4..=4]).await;
    assert_eq!(read(&new, 8).await, (records(0, 8..=9), None));
    for start in [10, 11] {
        let empty = format!("archive/3/0000000000.{start:020}");
        std::fs::create_dir(dir.path().join(empty)).unwrap();
    }
    assert_eq!(read(&new, 2).await, (records(0, 2..=9), None));
    assert_eq!(read(&new, 9).await, (records(0, 9..=9), None));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: proptest::test_runner::RngSeed::Fixed(33),
        ..ProptestConfig::default()
    })]

    /// Owners put any files, and clean up in between.
    #[test]
    fn what_is_needed_is_read_exactly_up_to_the_first_gap(
        steps in prop::collection::vec((1..24u64, 0..8u64, prop::option::weighted(0.3, 0..12u64)), 1..12),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (dir, objects) = (tempfile::tempdir().unwrap(), object_store::memory::InMemory::new());
            let cache = crate::CacheOptions { folder: dir.path().to_owned(), bytes_max: 1 << 20 };
            let store = Store::new(Arc::new(objects), &cache).unwrap();
            let archive = Archive::new(Arc::new(store), Timeline::anonymous(0), CHANNEL);
            let (mut stored, mut unneeded) = (std::collections::BTreeSet::new(), 0);
            for (first, more, clean_up) in steps {
                put(&archive, iter::once(first..=first + more)).await;
                stored.extend(first..=first + more);
                if let Some(lsn) = clean_up.filter(|lsn| Some(lsn) <= stored.last()) {
                    unneeded = unneeded.max(lsn);
                    archive.put_mark(&mark(lsn)).await.unwrap();
                    archive.clean_up(Lsn(lsn)).await.unwrap();
                }
                for from in unneeded + 1..34 {
                    let missing = (from..).find(|lsn| !stored.contains(lsn)).unwrap();
                    let (found, error) = read(&archive, from).await;
                    assert_eq!(found, records(0, from..=missing - 1));
                    assert_eq!(error.is_some(), stored.last() > Some(&missing));
                }
            }
        });
    }
}

#[tokio::test]
async fn a_folder_that_outlives_its_files_is_not_listed_again() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Archive {
        folder_files: 1,
        ..archive(&dir, 0)
    };
    put(&archive, (1..=6).map(|lsn| lsn..=lsn)).await;
    let first = archive.overview().await.unwrap().folders[0];
    let first = dir.path().join(first.to_string());
    let file = first.read_dir().unwrap().next().unwrap().unwrap().path();
    archive.put_mark(&mark(3)).await.unwrap();
    for _ in 0..3 {
        archive.clean_up(Lsn(3)).await.unwrap();
        assert!(!file.exists());
        std::fs::create_dir_all(&first).unwrap();
    }
    // A pass that listed the folder would delete this.
    std::fs::write(&file, "x").unwrap();
    archive.clean_up(Lsn(3)).await.unwrap();
    assert!(file.exists());
    assert_eq!(read(&archive, 4).await, (records(0, 4..=6), None));
}
