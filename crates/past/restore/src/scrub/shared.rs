//! Verifies the files that a backup or a branch will share instead of copying. Damage is repaired
//! where possible, and a lost index is left for the new collection to build.

use std::{collections::HashMap, sync::atomic::Ordering::Relaxed};

use holdfast_backup::ExportedCollection;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::ScrubRequest;
use holdfast_storage::{Manifest, ObjectInfo, ObjectPath};
use holdfast_types::{Code, Failure};

use super::{Pass, Scrub, needed::Needed, objects::is_index};

impl Scrub {
    /// Creates a quick scrub pass for verifying specific files.
    pub(crate) fn verifier(&self) -> Pass<'_> {
        let mut pass = Pass::new(
            self,
            ScrubRequest {
                repairs: self.repairs_by_itself(),
                only_live: true,
                ..ScrubRequest::default()
            },
        );
        // A bucket keeps checksums of its own, and downloading all new files would make a branch as slow as a copy.
        pass.reads_new = self.store.is_local();
        pass
    }
}

impl Pass<'_> {
    /// Says how many files were not read, if there are any.
    pub(crate) fn unread(&self) -> Option<String> {
        let count = self.skipped.load(Relaxed);
        (count > 0).then(|| format!("{count} shared files were checked only by size and date: `holdfast store scrub` reads every byte"))
    }

    /// Verifies an exported collection, and removes lost indexes from it.
    ///
    /// # Errors
    /// `Corrupt` if a file other than an index is lost.
    pub(crate) async fn verify_export(
        &self,
        collection: &mut ExportedCollection,
    ) -> Result<(), Failure> {
        let objects = collection
            .manifests
            .iter()
            .flatten()
            .flat_map(Manifest::objects)
            .collect();
        let lost = Box::pin(self.verify_files(objects)).await?;
        for segment in collection
            .manifests
            .iter_mut()
            .flatten()
            .flat_map(|it| &mut it.segments)
        {
            segment
                .indexes
                .retain(|index| !lost.contains(&index.object.path));
        }
        Ok(())
    }

    /// Removes lost indexes from a collection that is not published yet.
    pub(crate) async fn remove_indexes(
        &self,
        meta: &CollectionMeta,
        lost: &[ObjectPath],
    ) -> Result<(), Failure> {
        for shard in Vec::from_iter(meta.shard_ids()) {
            for index in lost {
                self.remove_index(shard, index).await?;
            }
        }
        Ok(())
    }

    /// Verifies files, and returns the paths of the lost index files among them.
    ///
    /// # Errors
    /// `Corrupt` if a file other than an index is lost.
    pub(crate) async fn verify_files(
        &self,
        objects: Vec<&ObjectInfo>,
    ) -> Result<Vec<ObjectPath>, Failure> {
        let mut lost = Vec::new();
        for (object, problem) in self
            .check_all(&self.first, objects, &HashMap::new())
            .await?
        {
            let name = object.path.name();
            let path = object.path.clone();
            let live = Vec::from_iter(name.shard().filter(|_| !is_index(&path)));
            let needed = Needed {
                object,
                user: self.name_of(name.collection()).into(),
                live,
            };
            if self.handle(&self.first, &needed, &problem).await? {
                continue;
            }
            if !is_index(&path) {
                return Err(Failure::new(
                    Code::Corrupt,
                    format!(
                        "{problem}; if a backup has it, run `holdfast store scrub --repair --from LOCATION`"
                    ),
                ));
            }
            lost.push(path);
        }
        Ok(lost)
    }
}
