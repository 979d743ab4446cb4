//! What is left in the object store once the window has passed.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use holdfast_node_api::StreamNode;
use holdfast_storage::timeline::Timeline;
use holdfast_storage::{archive::Archive, paths::FOLDERS};
use holdfast_testkit::until;
use holdfast_types::Timestamp;

use super::{THINGS, WINDOW_MS, World, files_in};

impl World {
    /// Drops all other collections and lets the window pass: only the files that the newest manifests
    /// name may be left, and nothing that was archived until now.
    pub(crate) async fn check_only_live_objects_are_left(&mut self) {
        self.check_and_drop_branch().await;
        let snapshot = self.rig.catalog.snapshot();
        for meta in snapshot.collections().filter(|meta| meta.name != THINGS) {
            self.drop_collection(&meta.name).await;
        }
        self.rig.flush().await.unwrap();
        let mut ends = Vec::new();
        for channel in self.channels() {
            let point = self.rig.fleet.point_of_channel(channel, Timestamp::ZERO);
            let archive = Archive::new(
                Arc::clone(self.rig.manifests.store()),
                Timeline::anonymous(0),
                channel,
            );
            ends.push((archive, point.await.unwrap().lsn));
        }
        let objects = self.rig.objects();
        until("only live objects are left", async || {
            self.jump(WINDOW_MS).await;
            self.collect_garbage().await;
            let manifests = self.rig.newest().await;
            let live = manifests.iter().flat_map(|manifest| manifest.paths());
            let live: BTreeSet<PathBuf> = live.map(|path| objects.join(path.as_str())).collect();
            let found = ["data", "idx", "del"].map(|folder| files_in(&objects.join(folder)));
            let mut found = BTreeSet::from_iter(found.concat());
            // A branch has a note for each collection whose files it shares.
            found.retain(|path| !path.to_string_lossy().contains("/ancestor."));
            let mut is_clean = found == live;
            for (archive, end) in &ends {
                let runs = archive.list().await.unwrap().runs();
                is_clean &= runs.iter().all(|run| run.start() > end);
            }
            is_clean && files_in(&objects.join("history")).len() == 1
        })
        .await;
        self.count("histories that leave only live objects");
    }

    /// Drops everything and lets the window pass: no object may be left.
    pub(crate) async fn check_nothing_is_left(&mut self) {
        let snapshot = self.rig.catalog.snapshot();
        for meta in snapshot.collections() {
            self.drop_collection(&meta.name).await;
        }
        self.collect_garbage().await;
        self.jump(WINDOW_MS).await;
        let (_, why) = self.restore_dropped(None).await.unwrap_err();
        assert!(why.contains("recovery window"), "{why}");
        // The proofs of the drops go after everything else.
        self.collect_garbage().await;
        self.collect_garbage().await;
        for folder in FOLDERS {
            let left = files_in(&self.rig.objects().join(folder));
            assert!(left.is_empty(), "{left:?}");
        }
    }
}
