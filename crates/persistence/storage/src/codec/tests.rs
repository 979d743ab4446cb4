//! Round trips, golden bytes, damage, and manifests that contradict themselves.

use super::*;
use crate::{
    manifest::sample::{SHARD, branch, manifest, object, segment},
    paths,
};

fn pointer() -> Pointer {
    Pointer {
        version: ManifestVersion(6),
        epoch: Epoch(3),
        manifest: object(paths::manifest(SHARD, ManifestVersion(6), Epoch(3), 0xdef)),
    }
}

fn plain(segment: &mut SegmentEntry) -> &mut Bounds {
    let StoredBounds::Plain(bounds) = &mut segment.bounds else {
        panic!("the sample is plain")
    };
    bounds
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

#[test]
fn a_manifest_and_a_pointer_survive() {
    let full = manifest();
    assert_eq!(decode_manifest(&encode_manifest(&full)), Ok(full.clone()));
    let first = Manifest {
        version: ManifestVersion(1),
        previous: None,
        truncated: None,
        segments: Vec::new(),
        delete_logs: Vec::new(),
        ..full
    };
    assert_eq!(decode_manifest(&encode_manifest(&first)), Ok(first));
    assert_eq!(
        decode_pointer(SHARD, &encode_pointer(&pointer())),
        Ok(pointer())
    );
}

/// The bytes of version 1 must stay readable forever.
#[test]
fn the_bytes_are_those_of_version_1() {
    let golden = include_bytes!("golden/manifest-1-complete.bin");
    assert_eq!(hex(&encode_manifest(&manifest())), hex(golden));
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(manifest()));
    let golden = include_bytes!("golden/pointer-1.bin");
    assert_eq!(hex(&encode_pointer(&pointer())), hex(golden));
    let read = decode_pointer(SHARD, &Bytes::from_static(golden));
    assert_eq!(read, Ok(pointer()));
}

#[test]
fn a_manifest_that_shares_files_has_the_bytes_of_version_2() {
    let golden = include_bytes!("golden/manifest-2.bin");
    let shared = branch(&manifest(), 9);
    assert_eq!(hex(&encode_manifest(&shared)), hex(golden));
    assert_eq!(golden[4], 2);
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(shared));
}

fn mixed() -> Manifest {
    let mut mixed = manifest();
    let rows = [(2, 6), (3, 0), (5, 3)].map(|(id, rows)| (PartitionId(id), rows));
    mixed.segments[1].mixed = rows.to_vec();
    mixed
}

#[test]
fn a_manifest_with_a_mixed_segment_has_the_bytes_of_version_3() {
    let golden = include_bytes!("golden/manifest-3.bin");
    assert_eq!(hex(&encode_manifest(&mixed())), hex(golden));
    assert_eq!(golden[4], 3);
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(mixed()));
    let shared = branch(&mixed(), 9);
    assert_eq!(decode_manifest(&encode_manifest(&shared)), Ok(shared));
}

#[test]
fn a_manifest_with_replacements_has_the_bytes_of_version_4() {
    let golden = include_bytes!("golden/manifest-4.bin");
    let mut retired = manifest();
    for segment in &mut retired.segments {
        segment.retired_at = Some(Timestamp(77));
    }
    assert_eq!(hex(&encode_manifest(&retired)), hex(golden));
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(retired));
    let mut rebuilt = manifest();
    for index in rebuilt.segments.iter_mut().flat_map(|it| &mut it.indexes) {
        index.kind = "IVF_RABITQ(0,false)".to_owned();
    }
    assert_eq!(encode_manifest(&rebuilt)[4], 4);
}

#[test]
fn a_manifest_with_a_placed_segment_has_the_bytes_of_version_6() {
    let golden = include_bytes!("golden/manifest-6.bin");
    let mut placed = manifest();
    placed.segments[0].sector = Sector::ROOT.child(9).child(3);
    assert_eq!(hex(&encode_manifest(&placed)), hex(golden));
    assert_eq!(golden[4], 6);
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(placed));
    refuse(|m| m.segments[0].sector = Some(2), "sector");
}

#[test]
fn a_manifest_with_a_compressed_file_has_the_bytes_of_version_7() {
    let golden = include_bytes!("golden/manifest-7.bin");
    let mut compressed = manifest();
    compressed.segments[0].saved_bytes = vec![(FileRole::Columns, 700)];
    assert_eq!(hex(&encode_manifest(&compressed)), hex(golden));
    assert_eq!(golden[4], 7);
    let read = decode_manifest(&Bytes::from_static(golden)).unwrap();
    assert_eq!(read, compressed);
    let segment = &read.segments[0];
    assert_eq!(segment.uncompressed_bytes(), segment.bytes + 700);
}

#[test]
fn a_manifest_with_updates_has_the_bytes_of_version_8() {
    let golden = include_bytes!("golden/manifest-8.bin");
    let mut updated = manifest();
    updated.delete_logs[0].updates = 5;
    let entry = &mut updated.segments[0];
    let path = paths::segment_file(SHARD, entry.id, Epoch(3), 1, FileRole::Updates);
    entry.set_file(FileRole::Updates, Some(object(path)));
    assert!(
        decode_manifest(&encode_manifest(&updated)).is_err(),
        "the summary is missing"
    );
    updated.segments[0].updates = Some(UpdateSummary {
        count: 3,
        first: Timestamp(201),
        last: Timestamp(205),
    });
    assert_eq!(hex(&encode_manifest(&updated)), hex(golden));
    assert_eq!(golden[4], 8);
    assert_eq!(
        decode_manifest(&Bytes::from_static(golden)).unwrap(),
        updated
    );
}

#[test]
fn the_partitions_of_a_mixed_segment_are_checked() {
    let check = |change: fn(&mut wire::Segment), problem: &str| {
        let change = |message: &mut wire::Manifest| {
            *message = manifest_to_wire(&mixed());
            change(&mut message.segments[1]);
        };
        refuse(change, problem);
    };
    check(|_| {}, "version 1 has no mixed segments");
    check(|s| s.mixed.reverse(), "are not ascending");
    check(|s| s.mixed.truncate(1), "are not ascending");
    check(|s| s.partition = 4, "lack its own");
    check(|s| s.mixed[1].rows = u64::MAX, "more than 10 rows");
}

#[test]
fn the_parts_of_a_mixed_segment_add_up() {
    let parts = |entry: &SegmentEntry, whole| -> Vec<(i64, u64)> {
        let parts = entry.by_partition(whole);
        parts.map(|(id, part)| (id.0, part)).collect()
    };
    let mut entry = mixed().segments.remove(1);
    assert_eq!(parts(&entry, 9), [(2, 6), (3, 0), (5, 3)]);
    assert_eq!(parts(&entry, 7), [(2, 4), (3, 0), (5, 3)]);
    assert!(entry.has_any_of(&[PartitionId(1), PartitionId(3)]));
    assert!(!entry.has_any_of(&[PartitionId(4)]));
    entry.mixed.iter_mut().for_each(|(_, rows)| *rows = 0);
    assert_eq!(parts(&entry, 7), [(2, 7)]);
    assert_eq!(parts(&segment(1), 7), [(2, 7)]);
}

#[test]
fn only_segments_of_the_same_shard_are_shared() {
    let check = |change: fn(&mut Manifest), problem: &str| {
        let mut shared = branch(&manifest(), 9);
        change(&mut shared);
        let found = decode_manifest(&encode_manifest(&shared)).unwrap_err();
        assert!(found.contains(problem), "{found}");
    };
    check(|m| m.shard.index = 2, "does not belong to collection 9");
    check(
        |m| m.delete_logs = manifest().delete_logs,
        "does not belong to collection 9",
    );
    check(
        |m| m.segments[1].files[0].role = FileRole::Deletes,
        "is not its file Deletes",
    );
    check(
        |m| m.segments[0].indexes[0].object = m.segments[0].files[0].object.clone(),
        "is not its index",
    );
}

/// Early releases did not write `complete_from`. Their merges may have dropped any row that the
/// manifest covers.
#[test]
fn a_manifest_without_complete_from_is_complete_only_from_what_it_covers() {
    let golden = include_bytes!("golden/manifest-1.bin");
    let read = decode_manifest(&Bytes::from_static(golden)).unwrap();
    let expect = Manifest {
        complete_from: manifest().covers_ts,
        ..manifest()
    };
    assert_eq!(read, expect);
    let mut first = manifest_to_wire(&manifest());
    first.version = 1;
    first.previous = None;
    first.complete_from = None;
    assert_eq!(
        manifest_from_wire(first).unwrap().complete_from,
        Timestamp::ZERO,
        "nothing was merged before the first version"
    );
}

#[test]
fn a_manifest_with_deciles_of_times_keeps_its_bytes() {
    let golden = include_bytes!("golden/manifest-1-times.bin");
    let late = 1_750_000_000_000_000;
    let null = i64::MAX;
    let mut timed = manifest();
    plain(&mut timed.segments[0]).times = vec![TimeDeciles {
        field: FieldId(101),
        times: [-5, -1, 0, 0, 1, 7, 300, late, late + 1, null, null],
    }];
    assert_eq!(hex(&encode_manifest(&timed)), hex(golden));
    assert_eq!(decode_manifest(&Bytes::from_static(golden)), Ok(timed));
}

#[test]
fn the_deciles_of_times_are_kept_and_checked() {
    let mut segment = manifest().segments.remove(0);
    let deciles = holdfast_types::TimeDeciles::of(FieldId(101), vec![-5, 7, i64::MAX]);
    plain(&mut segment).times = Vec::from_iter(deciles);
    let mut wire = segment_to_wire(&segment);
    assert_eq!(segment_from_wire(wire.clone()), Ok(segment));
    wire.times[0].times.reverse();
    assert!(segment_from_wire(wire.clone()).is_err());
    wire.times[0].times.clear();
    assert!(segment_from_wire(wire).is_err());
}

#[test]
fn every_flipped_byte_and_every_cut_is_refused() {
    let sealed = encode_manifest(&manifest());
    for i in 0..sealed.len() {
        let mut damaged = sealed.to_vec();
        damaged[i] ^= 0x04;
        assert!(decode_manifest(&damaged.into()).is_err(), "byte {i}");
        assert!(decode_manifest(&sealed.slice(..i)).is_err(), "cut at {i}");
    }
    let sealed = encode_pointer(&pointer());
    for i in 0..sealed.len() {
        let mut damaged = sealed.to_vec();
        damaged[i] ^= 0x04;
        assert!(decode_pointer(SHARD, &damaged.into()).is_err(), "byte {i}");
        assert!(
            decode_pointer(SHARD, &sealed.slice(..i)).is_err(),
            "cut at {i}"
        );
    }
    assert!(decode_manifest(&encode_pointer(&pointer())).is_err());
}

#[test]
fn a_pointer_of_another_shard_or_version_is_refused() {
    let other = ShardId { index: 2, ..SHARD };
    assert!(decode_pointer(other, &encode_pointer(&pointer())).is_err());
    let next = Pointer {
        version: ManifestVersion(7),
        ..pointer()
    };
    assert!(decode_pointer(SHARD, &encode_pointer(&next)).is_err());
    let data = Pointer {
        manifest: segment(1).files[0].object.clone(),
        ..pointer()
    };
    assert!(decode_pointer(SHARD, &encode_pointer(&data)).is_err());
}

/// Checks that a message which no release has written is refused, although its checksum is right.
#[track_caller]
fn refuse(change: impl FnOnce(&mut wire::Manifest), problem: &str) {
    let mut message = manifest_to_wire(&manifest());
    change(&mut message);
    let sealed = envelope::seal(MANIFEST_MAGIC, FORMAT_VERSION, &message.encode_to_vec());
    let found = decode_manifest(&sealed).unwrap_err();
    assert!(found.contains(problem), "{found}");
}

fn path_of(object: &mut Option<wire::Object>) -> &mut String {
    &mut object.as_mut().unwrap().path
}

#[test]
fn a_path_that_leaves_the_collection_is_refused() {
    for path in [
        "../../etc/passwd",
        "/etc/passwd",
        "data/7/1/42.3.0/../43.3.0/columns.arrow",
        "",
    ] {
        refuse(
            |m| *path_of(&mut m.segments[0].files[0].object) = path.to_owned(),
            "is not the name of an object",
        );
    }
    refuse(
        |m| *path_of(&mut m.segments[0].files[0].object) = "data/8/1/42.3.0/columns.arrow".into(),
        "does not belong to collection 7",
    );
    refuse(
        |m| *path_of(&mut m.segments[0].indexes[0].object) = "idx/8/1/42.5.9".into(),
        "does not belong to collection 7",
    );
    let log = "del/8/1/00000000000000000011-00000000000000000020.3.0";
    refuse(
        |m| *path_of(&mut m.delete_logs[0].object) = log.into(),
        "does not belong to collection 7",
    );
    let before = "man/8/1/00000000000000000005.2.0000000000000abc";
    refuse(
        |m| *path_of(&mut m.previous.as_mut().unwrap().manifest) = before.into(),
        "does not belong to collection 7",
    );
}

#[test]
fn a_manifest_that_contradicts_itself_is_refused() {
    refuse(|m| m.version = 8, "version 8 follows 5");
    refuse(|m| m.version = 0, "version 0 follows 5");
    refuse(|m| m.previous = None, "version 6 follows 0");
    refuse(
        |m| m.previous.as_mut().unwrap().version = u64::MAX,
        "is not a manifest of version",
    );
    refuse(|m| m.segments[1].id = 42, "segment 42 is named twice");
    refuse(|m| m.segments[1].id = 44, "is not its file Columns");
    refuse(|m| m.segments[1].rows = 0, "0 rows");
    refuse(|m| m.segments[1].rows = 1 << 32, "4294967296 rows");
    refuse(|m| m.segments[1].deleted_rows = 11, "11 of 10 rows");
    refuse(
        |m| m.segments[1].min_ts = 201,
        "stamps go from 201 down to 200",
    );
    refuse(|m| m.segments[1].pk_min = None, "a key is missing");
    refuse(
        |m| m.segments[1].pk_min = m.segments[0].pk_min.clone(),
        "smallest key",
    );
    refuse(|m| m.segments[1].files[0].role = None, "no role");
    refuse(
        |m| m.segments[1].files[0].object = None,
        "an object is missing",
    );
    refuse(
        |m| m.segments[1].files[1] = m.segments[1].files[0].clone(),
        "file Columns is named twice",
    );
    refuse(
        |m| m.segments[0].indexes[0].build = 10,
        "is not its index 5",
    );
    refuse(
        |m| m.segments[0].files[0].object.as_mut().unwrap().blake3 = Bytes::from_static(&[1; 31]),
        "31 bytes, not 32",
    );
    refuse(
        |m| m.delete_logs[0].last_lsn = 21,
        "is not the delete log 11-21",
    );
    refuse(|m| m.covers_lsn = 19, "is past 19");
    refuse(
        |m| m.delete_logs.push(m.delete_logs[0].clone()),
        "out of order",
    );
    refuse(|m| m.delete_logs[0].count = 0, "empty");
}

#[test]
fn a_decoded_manifest_has_no_spare_capacity() {
    let mut small = manifest();
    small.segments.truncate(1);
    let decoded = decode_manifest(&encode_manifest(&small)).unwrap();
    assert_eq!(decoded.segments.capacity(), 1);
}
