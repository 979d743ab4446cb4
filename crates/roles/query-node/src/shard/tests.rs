//! Which versions are served, how long deletes are kept, and what a reset refuses.

use arrow_array::{Int64Array, RecordBatch};
use holdfast_segment::{Compression, GrowingSegment, SealedSegment};
use holdfast_storage::{Digest, IndexEntry, ObjectInfo, paths};
use holdfast_types::{
    CollectionId, CollectionSchema, DataType, Epoch, FieldId, FieldSchema, FileRole, IndexId,
    columns,
};
use tokio::sync::watch;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn shard() -> ServedShard {
    let id = ShardId {
        collection: CollectionId(1),
        index: 0,
    };
    let budget = MemoryBudget::new(1 << 20);
    ServedShard::new(id, ChannelId(0), &budget, &Unsettled::default())
}

fn manifest(shard: &ServedShard, version: u64, covers: u64) -> Option<Arc<Manifest>> {
    Some(Arc::new(Manifest {
        shard: shard.id,
        version: ManifestVersion(version),
        epoch: Epoch(1),
        covers_lsn: Lsn(covers),
        covers_ts: Timestamp(covers),
        segments: Vec::new(),
        delete_logs: Vec::new(),
        parked: Vec::new(),
        truncated: None,
        complete_from: Timestamp::ZERO,
        created: Timestamp(covers),
        previous: None,
    }))
}

fn missing(shard: &ServedShard, view: &View) -> Vec<u64> {
    shard
        .deletes_since(view)
        .1
        .iter()
        .map(|d| d.lsn.0)
        .collect()
}

#[test]
fn deletes_are_kept_while_an_older_version_is_read() {
    let shard = shard();
    shard.caught_up(Lsn(0), watch::Sender::new(Lsn(0)).subscribe());
    let first = shard.new_view(manifest(&shard, 1, 10), 1);
    shard.publish(Arc::clone(&first), SECOND);
    for lsn in 11..=30 {
        shard.apply(Lsn(lsn), Timestamp(lsn), ShardChanges::default());
    }
    let second = shard.new_view(manifest(&shard, 2, 20), 1);
    shard.publish(Arc::clone(&second), 2 * SECOND);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert!(shard.view(ManifestVersion(1), 9 * SECOND).is_none());
    assert_eq!(missing(&shard, &first), (11..=30).collect::<Vec<_>>());
    drop(first);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert_eq!(missing(&shard, &second), (21..=30).collect::<Vec<_>>());
    assert_eq!(shard.state.lock().recent.len(), 10);
}

#[test]
fn a_shard_needs_no_maintenance_while_only_its_newest_version_is_used() {
    let shard = shard();
    assert_eq!(shard.unsettled.take().len(), 1);
    assert!(!shard.is_settled(), "its segments were never checked");
    assert!(shard.take_check(SECOND));
    assert!(!shard.take_check(SECOND));
    let first = shard.new_view(manifest(&shard, 1, 10), 1);
    assert!(!shard.is_settled(), "a version is being opened");
    shard.publish(Arc::clone(&first), SECOND);
    assert!(shard.is_settled());
    let second = shard.new_view(manifest(&shard, 2, 20), 1);
    shard.publish(second, 2 * SECOND);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert!(!shard.is_settled(), "the first version is still being read");
    drop(first);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert!(shard.is_settled());
    assert_eq!(shard.unsettled.take().len(), 1);
    shard.check_at(12 * SECOND);
    assert!(!shard.is_settled());
    assert_eq!(shard.unsettled.take().len(), 1);
    assert!(!shard.take_check(11 * SECOND));
    assert!(shard.take_check(12 * SECOND));
    assert!(shard.is_settled());
}

#[test]
fn a_version_is_served_while_it_is_read() {
    let shard = shard();
    for version in 1..=2 {
        let view = shard.new_view(manifest(&shard, version, 10), 1);
        shard.publish(view, SECOND);
    }
    for second in 2..20 {
        shard.drop_expired(second * SECOND, 3 * SECOND);
        assert!(shard.view(ManifestVersion(1), second * SECOND).is_some());
    }
    shard.drop_expired(22 * SECOND, 3 * SECOND);
    assert!(shard.view(ManifestVersion(1), 22 * SECOND).is_none());
    assert!(shard.view(ManifestVersion(2), 22 * SECOND).is_some());
}

#[test]
fn work_from_before_a_reset_is_refused() {
    let shard = shard();
    let view = shard.new_view(manifest(&shard, 1, 10), 1);
    shard.publish(Arc::clone(&view), SECOND);
    assert!(shard.lookup(&view, &[], &Extent::Whole, SECOND).is_ok());
    shard.reset();
    let refused = shard
        .lookup(&view, &[], &Extent::Whole, SECOND)
        .err()
        .map(|f| f.code);
    assert_eq!(refused, Some(Code::Conflict));
    let refused = shard.add_opened(&view, Vec::new(), 0, SECOND);
    assert_eq!(refused.unwrap_err().code, Code::Conflict);
}

#[test]
fn a_read_from_before_a_reset_gets_no_version() {
    let shard = shard();
    let ahead = |generation| {
        let manifest = manifest(&shard, 2, 20).unwrap();
        shard.serve_ahead(generation, manifest, 1, SECOND)
    };
    let began = shard.generation();
    assert_eq!(ahead(began).unwrap().version, ManifestVersion(2));
    shard.reset();
    assert_eq!(ahead(began).unwrap_err().code, Code::Conflict);
    assert_eq!(ahead(shard.generation()).unwrap().covers(), Lsn(20));
}

#[test]
fn a_read_between_two_truncations_gets_the_first() {
    let shard = shard();
    shard.caught_up(Lsn(0), watch::Sender::new(Lsn(0)).subscribe());
    let first = shard.new_view(manifest(&shard, 1, 10), 1);
    shard.publish(Arc::clone(&first), SECOND);
    for (version, ts) in [(2, 20), (3, 30)] {
        shard.truncate(Timestamp(ts));
        let mut emptied = manifest(&shard, version, ts).unwrap();
        Arc::get_mut(&mut emptied).unwrap().truncated = Some(Timestamp(ts));
        shard.publish(shard.new_view(Some(emptied), 1), SECOND);
    }
    let upto = |at| shard.truncated_upto(Timestamp(at)).map(|ts| ts.0);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert_eq!(
        [19, 20, 29, 30].map(upto),
        [None, Some(20), Some(20), Some(30)]
    );
    // The truncation is forgotten with the last version that answers such a read.
    drop(first);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert!(shard.newest().unwrap().check_read(Timestamp(29)).is_err());
    assert_eq!([29, 30].map(upto), [None, Some(30)]);
}

/// The segment of an entry, opened as a whole for a version.
fn opened(entry: &SegmentEntry, version: u64) -> OpenSegment {
    let key = FieldSchema {
        is_primary: true,
        ..FieldSchema::plain(FieldId(100), "id", DataType::Int64)
    };
    let schema = Arc::new(CollectionSchema {
        description: String::new(),
        fields: vec![key],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 1,
    });
    let keys = Arc::new(Int64Array::from(vec![7]));
    let batch = RecordBatch::try_new(columns::row_schema(&schema), vec![keys]).unwrap();
    let rows = GrowingSegment::new(entry.id, 0, entry.partition, Arc::clone(&schema));
    rows.append(&batch, Timestamp(1), Lsn(1)).unwrap();
    let files = rows
        .seal(Compression::Off, &holdfast_scan::Cancel::new())
        .unwrap()
        .files;
    let segment = SealedSegment::open(entry.id, entry.partition, schema, files, Vec::new());
    OpenSegment {
        entry: entry.clone(),
        version: ManifestVersion(version),
        schema_version: 1,
        segment: Arc::new(segment.unwrap()),
        extent: Extent::Whole,
        pins: Vec::new(),
    }
}

#[test]
fn a_version_is_read_with_its_own_indexes_while_it_is_served() {
    let shard = shard();
    let bare = crate::follower::tests::entry(10);
    let mut indexed = bare.clone();
    indexed.indexes.push(IndexEntry {
        index: IndexId(1),
        field: FieldId(100),
        kind: String::new(),
        build: 1,
        object: ObjectInfo {
            size: 0,
            path: paths::segment_file(shard.id, bare.id, Epoch(1), 0, FileRole::Keys),
            blake3: Digest::of(b""),
            encryption: None,
        },
    });
    let [first, second] = [(1, &bare), (2, &indexed)].map(|(version, entry)| {
        let mut manifest = manifest(&shard, version, 10).unwrap();
        Arc::get_mut(&mut manifest)
            .unwrap()
            .segments
            .push(entry.clone());
        shard.new_view(Some(manifest), 1)
    });
    shard.publish(Arc::clone(&first), SECOND);
    let before = shard
        .add_opened(&first, vec![opened(&bare, 1)], 0, SECOND)
        .unwrap()
        .remove(0);
    shard.replace(&before, opened(&indexed, 2));
    shard.publish(Arc::clone(&second), SECOND);
    for (view, entry) in [(&first, &bare), (&second, &indexed)] {
        let open = shard
            .lookup(view, &[entry], &Extent::Whole, SECOND)
            .unwrap();
        assert_eq!(&open[0].entry, entry);
    }
    drop(first);
    shard.drop_expired(9 * SECOND, 3 * SECOND);
    assert_eq!(Arc::strong_count(&before), 1);
}
