//! What the planner does with one object, case by case.

use std::time::Duration;

use holdfast_types::{CollectionId, Epoch, IndexId, ManifestVersion, SegmentId, ShardId};

use self::{Decision::*, Fact::*};
use super::{GRACE, file, old};
use crate::{
    ObjectPath,
    gc::{Condemned, Evidence, plan},
    manifest::sample::SHARD,
    paths,
};

const BRANCH: ShardId = ShardId {
    collection: CollectionId(8),
    ..SHARD
};
const NOW: Duration = Duration::from_secs(1_000);

/// How a case differs from a store with one old, unreachable object and no evidence.
#[derive(Clone, Copy)]
enum Fact {
    /// The shard's pointer names version 4.
    Pointer(ShardId),
    /// The shard's collection was dropped.
    Dropped(ShardId),
    /// The store also has this version of the shard's manifest.
    Version(ShardId, u64),
    /// The store also has the note that `BRANCH` shares files of `SHARD`.
    Branched,
    Reachable,
    Young,
    /// The object was condemned this long ago.
    Waited(Duration),
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Keeps,
    Condemns,
    Deletes,
}

type Row<'a> = (&'a str, &'a [Fact], Decision);

#[track_caller]
fn check(path: &ObjectPath, rows: &[Row<'_>]) {
    for (name, facts, expected) in rows {
        assert_eq!(decide(path, facts), *expected, "{name}: {path}");
    }
}

fn decide(path: &ObjectPath, facts: &[Fact]) -> Decision {
    let mut objects = vec![old(path.clone())];
    let mut evidence = Evidence::default();
    let mut condemned = Condemned::new();
    for fact in facts {
        match *fact {
            Pointer(shard) => {
                evidence.shards.insert(shard, ManifestVersion(4));
            }
            Dropped(shard) => {
                evidence.dropped.insert(shard.collection);
            }
            Version(shard, version) => objects.push(old(manifest(shard, version))),
            Branched => objects.push(old(paths::ancestor(BRANCH, SHARD.collection))),
            Reachable => {
                evidence.reachable.insert(path.clone());
            }
            Young => objects[0].age = GRACE,
            Waited(time) => {
                condemned.insert(path.clone(), NOW - time);
            }
        }
    }
    let planned = plan(&objects, &evidence, &condemned, NOW, GRACE);
    if planned.delete.contains(path) {
        Deletes
    } else if planned.condemned.contains_key(path) {
        Condemns
    } else {
        Keeps
    }
}

fn manifest(shard: ShardId, version: u64) -> ObjectPath {
    paths::manifest(shard, ManifestVersion(version), Epoch(1), 0)
}

#[test]
fn a_file_goes_only_if_it_is_proven_unreachable_twice() {
    let live = Pointer(SHARD);
    let ahead = Version(SHARD, 6);
    let rows: &[Row<'_>] = &[
        ("no evidence", &[], Keeps),
        ("unreachable", &[live], Condemns),
        ("dropped", &[Dropped(SHARD)], Condemns),
        ("young", &[live, Young], Keeps),
        ("still waiting", &[live, Waited(GRACE / 2)], Condemns),
        ("has waited", &[live, Waited(GRACE)], Deletes),
        ("reachable again", &[live, Waited(GRACE), Reachable], Keeps),
        ("an unfinished commit", &[live, Version(SHARD, 5)], Condemns),
        ("lost commits", &[live, ahead], Keeps),
        (
            "lost, but dropped",
            &[live, ahead, Dropped(SHARD)],
            Condemns,
        ),
    ];
    check(&file(1), rows);
}

#[test]
fn a_branch_with_unknown_needs_keeps_only_what_it_can_share() {
    let live = Pointer(SHARD);
    let known = Pointer(BRANCH);
    let ahead = Version(BRANCH, 6);
    let rows: &[Row<'_>] = &[
        ("no pointer", &[live, Branched], Keeps),
        ("a dropped ancestor", &[Dropped(SHARD), Branched], Keeps),
        ("lost commits", &[live, Branched, known, ahead], Keeps),
        ("known needs", &[live, Branched, known], Condemns),
        (
            "a dropped branch",
            &[live, Branched, Dropped(BRANCH)],
            Condemns,
        ),
    ];
    check(&file(1), rows);
    check(&paths::index_file(SHARD, SegmentId(1), IndexId(1), 0), rows);
    let rows: &[Row<'_>] = &[("never shared", &[live, Branched], Condemns)];
    check(&manifest(SHARD, 3), rows);
}

#[test]
fn the_proof_of_a_drop_stays_while_objects_may_need_it() {
    let dropped = Dropped(SHARD);
    let rows: &[Row<'_>] = &[
        ("nothing is left", &[dropped], Condemns),
        ("an object is left", &[dropped, Version(SHARD, 1)], Keeps),
        ("pinned", &[dropped, Reachable], Keeps),
        ("young", &[dropped, Young], Keeps),
    ];
    check(&paths::dropped(SHARD.collection), rows);
}
