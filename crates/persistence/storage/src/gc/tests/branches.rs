//! What the collector keeps for branches.

use super::*;
use crate::{Manifest, manifest::sample::branch};

impl World {
    async fn branch(&self, parent: &Manifest, collection: i64) -> Arc<Manifest> {
        let first = branch(parent, collection);
        let next = first.next(Timestamp(1));
        let committed = self.manifests.commit_branch(first.shard, next).await;
        committed.unwrap()
    }

    /// Runs a collector that knows only the stores until it has nothing more to delete.
    async fn collect_all(&self) {
        let meta = Arc::clone(&self.meta);
        let store = self.manifests.store();
        let manifests = Manifests::new(meta, Arc::clone(store));
        let mut collector = self.collector_of(Arc::new(manifests));
        for pass in 10..16 {
            collector.run_once(self.now(pass * 200)).await.unwrap();
        }
    }

    async fn has_all(&self, manifest: &Manifest) -> bool {
        let listed = self.listed().await;
        manifest.paths().all(|p| listed.contains(&p.to_string()))
    }

    /// A branch of a branch. Both ancestors are dropped.
    async fn orphan(&self) -> Arc<Manifest> {
        let parent = self.commit(vec![self.upload(1).await], 0).await;
        let child = self.branch(&parent, 8).await;
        let grandchild = self.branch(&child, 9).await;
        for dropped in [parent, child] {
            let collection = dropped.shard.collection;
            self.manifests.delete_all(collection).await.unwrap();
        }
        grandchild
    }
}

#[tokio::test]
async fn shared_files_outlive_their_collection_and_go_with_the_last_branch() {
    let world = World::new();
    let branch = world.orphan().await;
    world.collect_all().await;
    assert!(world.has_all(&branch).await);
    // Two files, the proof of the drop of their collection, the manifest and its note.
    assert_eq!(world.listed().await.len(), 5);
    let collection = branch.shard.collection;
    world.manifests.delete_all(collection).await.unwrap();
    world.collect_all().await;
    assert_eq!(world.listed().await, [""; 0]);
}

#[tokio::test]
async fn a_branch_that_has_replaced_all_shared_files_has_no_ancestor() {
    let world = World::new();
    let branch = world.orphan().await;
    let next = NextManifest {
        segments: Vec::new(),
        ..branch.next(Timestamp(2))
    };
    let base = Some(branch.version);
    let committed = world.manifests.commit(branch.shard, base, next).await;
    let committed = committed.unwrap();
    world.collect_all().await;
    let listed = world.listed().await;
    assert!(matches!(&*listed, [only] if only.starts_with("man/9/1/")));
    let again = branch.next(Timestamp(3));
    let base = Some(committed.version);
    let refused = world.manifests.commit(branch.shard, base, again).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("does not belong to collection 9"));
}

#[tokio::test]
async fn a_branch_that_cannot_say_what_it_names_keeps_the_files_of_its_ancestors() {
    for fault in ["damaged", "missing", "no pointer", "old pointer"] {
        let world = World::new();
        let branch = world.orphan().await;
        let listed = world.listed().await;
        let manifest = listed.iter().find(|name| name.starts_with("man/9/1/"));
        let manifest = world.root.path().join(manifest.unwrap());
        let key = keys::manifest(branch.shard);
        match fault {
            "damaged" => std::fs::write(manifest, "rubbish").unwrap(),
            "missing" => std::fs::remove_file(manifest).unwrap(),
            "no pointer" => drop(world.meta.txn(Txn::new().delete(key)).await.unwrap()),
            _ => {
                // The version that the pointer names shares nothing, but a lost one may.
                let next = NextManifest {
                    segments: Vec::new(),
                    ..branch.next(Timestamp(2))
                };
                let base = Some(branch.version);
                let committed = world.manifests.commit(branch.shard, base, next).await;
                committed.unwrap();
                let lost = paths::manifest(branch.shard, ManifestVersion(4), Epoch(3), 0);
                let store = world.manifests.store();
                store.put(&lost, "lost".into()).await.unwrap();
            }
        }
        world.collect_all().await;
        assert!(world.has_all(&branch).await, "{fault}");
        let collection = branch.shard.collection;
        world.manifests.delete_all(collection).await.unwrap();
        world.collect_all().await;
        assert_eq!(world.listed().await, [""; 0], "{fault}");
    }
}

#[test]
fn what_was_unpinned_during_a_pass_counts_as_pinned() {
    let pins = Pins::default();
    drop(pins.objects(vec![file(1)]));
    let pin = pins.objects(vec![file(2)]);
    pins.begin_pass();
    drop(pin);
    assert!(!pins.held_during_pass(&file(1)));
    assert!(pins.held_during_pass(&file(2)));
    pins.begin_pass();
    assert!(!pins.held_during_pass(&file(2)));
}
