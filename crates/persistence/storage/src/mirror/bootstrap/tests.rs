//! What is said about a collection follows from its objects and from what is left of its log.

use holdfast_meta::{MemoryStore, testing::new_collection};
use holdfast_types::{FileRole, ManifestVersion, SegmentId};

use super::*;
use crate::{
    CommitError, DeleteLogEntry, Manifests, MirroredStore, NextManifest, manifest::sample, paths,
};

const CREATED: Timestamp = Timestamp(1);

/// A collection with one shard, flushed up to record 5. Record n has the timestamp 10 n.
struct World {
    mirror: Mirror,
    manifests: Manifests,
    shard: ShardId,
    channel: ChannelId,
    _dir: tempfile::TempDir,
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_local(dir.path()).unwrap());
        let mirror = Mirror::new(Arc::clone(&store));
        let meta = MirroredStore::new(Arc::new(MemoryStore::new()));
        meta.attach(mirror.clone()).await.unwrap();
        let catalog = Catalog::open(Arc::new(meta.clone()), CREATED)
            .await
            .unwrap();
        let new = new_collection("things");
        let created = catalog.create_collection("default", &new, CREATED).await;
        let created = created.unwrap();
        meta.copy_all().await.unwrap();
        let world = Self {
            mirror,
            manifests: Manifests::new(Arc::new(meta), store),
            shard: created.shard_ids().next().unwrap(),
            channel: created.shards[0],
            _dir: dir,
        };
        assert_eq!(created.shards.len(), 1);
        world.flush(5, Vec::new()).await;
        world
    }

    async fn flush(&self, covers: u64, delete_logs: Vec<DeleteLogEntry>) {
        let update = self.manifests.update::<CommitError>(self.shard, |_| {
            Ok(Some(NextManifest {
                covers_lsn: Lsn(covers),
                covers_ts: Timestamp(10 * covers),
                delete_logs: delete_logs.clone(),
                ..NextManifest::empty(CREATED)
            }))
        });
        update.await.unwrap();
    }

    /// Commits a manifest up to record 9 whose delete log is missing.
    async fn flush_without_object(&self) {
        let lost = DeleteLogEntry {
            object: sample::object(paths::delete_log(self.shard, Lsn(6), Lsn(9), Epoch(0), 0)),
            first_lsn: Lsn(6),
            last_lsn: Lsn(9),
            min_ts: CREATED,
            max_ts: CREATED,
            count: 1,
            updates: 0,
        };
        self.flush(9, vec![lost]).await;
    }

    /// What is said if the log has the records after `before` up to `last`.
    async fn verdict(&self, (before, last, has_end): (u64, u64, bool), accepts: bool) -> String {
        let recovered = self.mirror.bootstrap().await.unwrap().unwrap();
        let log = LogRemains {
            before: Lsn(before),
            last: Lsn(last),
            last_ts: Timestamp(10 * last),
            has_end,
            ..LogRemains::default()
        };
        let logs = BTreeMap::from([(self.channel, log)]);
        let outcome = recovered.open_shards(&logs, accepts).await.unwrap();
        match &outcome.collections["default.things"] {
            Completeness::Complete => "complete".to_owned(),
            Completeness::UpTo { moment, .. } => format!("up to {moment}"),
            Completeness::Damaged { .. } => "damaged".to_owned(),
        }
    }
}

#[tokio::test]
async fn a_log_covers_only_what_follows_the_manifest_without_a_gap() {
    let world = World::new().await;
    for (log, expect) in [
        ((5, 12, true), "complete"),
        ((5, 12, false), "up to 120"),
        ((0, 3, false), "up to 50"),
        ((7, 12, false), "up to 50"),
        // It was trimmed after a flush that these objects lack.
        ((7, 12, true), "up to 50"),
    ] {
        assert_eq!(world.verdict(log, true).await, expect, "{log:?}");
    }
}

#[tokio::test]
async fn a_manifest_that_lacks_objects_is_given_up_if_the_log_has_its_rows_or_that_is_accepted() {
    for (log, accepts, expect) in [
        ((5, 12, true), false, "complete"),
        ((6, 12, true), false, "damaged"),
        ((6, 12, true), true, "up to 50"),
        ((0, 7, false), false, "damaged"),
        ((0, 7, false), true, "up to 70"),
    ] {
        let world = World::new().await;
        world.flush_without_object().await;
        assert_eq!(world.verdict(log, accepts).await, expect, "{log:?}");
        let found = found::find(world.manifests.store()).await.unwrap();
        let shard = &found.shards[&world.shard];
        let (version, is_whole) = match expect {
            "damaged" => (2, false),
            _ => (3, true),
        };
        assert_eq!(shard.newest.version, ManifestVersion(version));
        assert_eq!(shard.problem.is_none(), is_whole);
    }
}

#[tokio::test]
async fn a_collection_that_was_dropped_after_its_definition_was_copied_stays_dropped() {
    let world = World::new().await;
    let collection = world.shard.collection;
    world.manifests.delete_all(collection).await.unwrap();
    let recovered = world.mirror.bootstrap().await.unwrap().unwrap();
    assert_eq!(recovered.dropped, ["default.things"]);
    assert!(recovered.catalog().collection(collection).is_none());
}

#[tokio::test]
async fn a_damaged_file_that_only_the_log_names_is_reported() {
    for (stored, verifies, is_reported) in [
        (Some("rows"), true, false),
        (Some("ruin"), true, true),
        (Some("ruin"), false, false),
        (Some("row"), false, true),
        (None, false, true),
    ] {
        let world = World::new().await;
        let store = world.manifests.store();
        let epoch = crate::imported::epoch(Lsn(5));
        let path = paths::segment_file(world.shard, SegmentId(7), epoch, 0, FileRole::Keys);
        if let Some(bytes) = stored {
            store.put(&path, bytes.into()).await.unwrap();
        }
        let log = LogRemains {
            before: Lsn(5),
            last: Lsn(6),
            imported: vec![crate::ObjectInfo {
                path,
                size: 4,
                blake3: crate::Digest::of(b"rows"),
                encryption: None,
            }],
            ..LogRemains::default()
        };
        let mirror = world.mirror.clone().verifying(verifies);
        let recovered = mirror.bootstrap().await.unwrap().unwrap();
        let logs = BTreeMap::from([(world.channel, log)]);
        let outcome = recovered.open_shards(&logs, true).await.unwrap();
        let said = &outcome.collections["default.things"];
        let is_damaged = matches!(said, Completeness::Damaged { .. });
        assert_eq!(is_damaged, is_reported, "{stored:?}: {said:?}");
    }
}
