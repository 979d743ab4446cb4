//! What is needed for one shard, whose version `n` is in the base at timestamp `n`, has only
//! segment `n`, and covers the log up to `10 * n`.

use holdfast_types::{Epoch, FileRole, ManifestVersion, SegmentId};

use super::{Need::*, *};
use crate::manifest::sample::{self, SHARD};

const CHANNEL: ChannelId = ChannelId(0);

fn manifest(version: u64) -> Manifest {
    Manifest {
        covers_lsn: Lsn(10 * version),
        segments: vec![sample::segment(version as i64)],
        ..sample::manifest()
    }
}

fn manifest_path(version: u64) -> ObjectPath {
    paths::manifest(SHARD, ManifestVersion(version), Epoch(3), 0)
}

fn file(version: u64) -> ObjectPath {
    manifest(version).segments[0].files[0].object.path.clone()
}

fn import(shard: ShardId, after: u64) -> ObjectPath {
    paths::segment_file(
        shard,
        SegmentId(99),
        imported::epoch(Lsn(after)),
        0,
        FileRole::Keys,
    )
}

fn entry(ts: u64) -> Entry {
    Entry {
        ts: Timestamp(ts),
        kind: Kind::Base(None),
    }
}

fn base(version: u64) -> Base {
    Base {
        checkpoints: [(CHANNEL, Lsn(10 * version))].into(),
        manifests: [(SHARD, sample::object(manifest_path(version)))].into(),
        ..Base::default()
    }
}

/// The needs of a window that begins at base `first`, if these bases can be read.
fn window(first: u64, bases: &[u64]) -> Needs {
    let mut needs = Needs::new(FirstBases {
        own: [(SHARD.collection, Timestamp(first))].into(),
        others: None,
    });
    for &version in bases {
        for (_, object) in needs.add_base(entry(version), &base(version)) {
            needs.add_manifest(&object.path, &manifest(version));
        }
    }
    needs
}

#[test]
fn a_window_needs_its_first_base_and_all_later_ones() {
    let mut needs = window(2, &[3, 2, 1]);
    for (version, expect) in [(1, Unneeded), (2, Named), (3, Named)] {
        assert_eq!(needs.of(&manifest_path(version)), expect, "{version}");
        assert_eq!(needs.of(&file(version)), expect, "{version}");
    }
    assert_eq!(needs.records_after(entry(2), CHANNEL), Lsn(20));
    needs.pin(&file(1));
    assert_eq!(needs.of(&file(1)), Named);
}

#[test]
fn a_collection_without_a_window_needs_no_past() {
    let mut needs = Needs::default();
    assert!(needs.add_base(entry(1), &base(1)).is_empty());
    assert_eq!(needs.of(&import(SHARD, 10)), Unneeded);
}

#[test]
fn an_import_is_needed_until_the_first_base_covers_its_record() {
    let needs = window(2, &[3, 2, 1]);
    assert_eq!(needs.of(&import(SHARD, 19)), Unneeded);
    assert_eq!(needs.of(&import(SHARD, 20)), Replayed);
    let unflushed = ShardId { index: 0, ..SHARD };
    assert_eq!(needs.of(&import(unflushed, 0)), Replayed);
    for epoch in [21, (1 << 63) + 21] {
        let other = paths::segment_file(SHARD, SegmentId(99), Epoch(epoch), 0, FileRole::Keys);
        assert_eq!(needs.of(&other), Unneeded);
    }
}

#[test]
fn all_imports_stay_if_the_first_base_or_its_manifest_is_unreadable() {
    let mut needs = window(2, &[3]);
    assert_eq!(needs.of(&import(SHARD, 0)), Uncertain);
    assert_eq!(needs.records_after(entry(2), CHANNEL), Lsn(0));
    assert_eq!(needs.add_base(entry(2), &base(2)).len(), 1);
    assert_eq!(needs.of(&import(SHARD, 0)), Uncertain);
    assert!(needs.keeps(&import(SHARD, 0)) && needs.keeps(&manifest_path(2)));
}

#[test]
fn a_manifest_in_two_bases_is_read_once_and_still_begins_the_replay() {
    let mut needs = window(2, &[3]);
    assert!(needs.add_base(entry(2), &base(3)).is_empty());
    assert_eq!(needs.of(&import(SHARD, 29)), Unneeded);
    assert_eq!(needs.of(&import(SHARD, 30)), Replayed);
}

#[test]
fn a_shared_file_counts_once_for_the_last_base_that_names_it() {
    let shared = manifest(1).delete_logs[0].object.clone();
    let fingerprint = Fingerprint::of(&shared.path);
    let mut sizes = window(1, &[3, 2, 1]).sizes;
    sizes.retain(|it| it.0 == fingerprint);
    assert_eq!(
        sizes,
        [(fingerprint, shared.size, Timestamp(3), SHARD.collection)]
    );
}

#[test]
fn a_branch_needs_the_files_of_its_ancestor_and_the_note_about_it() {
    let branch = sample::branch(&manifest(1), 8);
    let mut own = Needs::default();
    own.add_manifest(
        &paths::manifest(branch.shard, branch.version, branch.epoch, 0),
        &branch,
    );
    own.replay_after(branch.shard, branch.covers_lsn);
    let mut needs = Needs::default();
    needs.merge(own);
    assert_eq!(needs.of(&file(1)), Named);
    assert_eq!(
        needs.of(&paths::ancestor(branch.shard, SHARD.collection)),
        Named
    );
    assert_eq!(needs.of(&import(branch.shard, 10)), Replayed);
    assert_eq!(needs.of(&import(SHARD, 10)), Unneeded);
}

#[test]
fn a_collection_begins_at_its_own_first_base_or_else_at_the_common_one() {
    let all = Kind::Base(None);
    let own = Kind::Base(Some(SHARD.collection));
    let foreign = Kind::Base(Some(CollectionId(8)));
    let unflushed = || import(ShardId { index: 0, ..SHARD }, 0);
    // The case, the collection's own first base, the kinds and versions of the bases at timestamp 2,
    // an object, and its need. Other collections begin at timestamp 2.
    let rows = [
        (
            "the common first base",
            None,
            vec![(all, 2)],
            file(2),
            Named,
        ),
        (
            "a later one of its own",
            Some(3),
            vec![(all, 2)],
            file(2),
            Unneeded,
        ),
        (
            "a base of this collection",
            None,
            vec![(own, 2)],
            unflushed(),
            Replayed,
        ),
        (
            "a base of another collection",
            None,
            vec![(foreign, 2)],
            unflushed(),
            Uncertain,
        ),
        (
            "the preferred of two bases",
            None,
            vec![(own, 2), (all, 3)],
            import(SHARD, 20),
            Replayed,
        ),
    ];
    for (name, first, bases, path, expected) in rows {
        let mut firsts = FirstBases::of_all(Timestamp(2));
        if let Some(first) = first {
            firsts.own.insert(SHARD.collection, Timestamp(first));
        }
        let mut needs = Needs::new(firsts);
        for (kind, version) in bases {
            for (_, object) in needs.add_base(Entry { kind, ..entry(2) }, &base(version)) {
                needs.add_manifest(&object.path, &manifest(version));
            }
        }
        assert_eq!(needs.of(&path), expected, "{name}");
    }
}
