//! Reads a whole backup, and names everything that is missing, altered or truncated.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_storage::{
    Digest, Manifest, StorageError, decode_manifest,
    transfer::{self, Content},
};
use holdfast_types::{Code, Failure, ShardId};
use object_store::path::Path;

use crate::{BackedUpCollection, Backup, Location, Progress, create::COPIES, location::REQUESTS};

/// The result of verifying a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Everything that is damaged, with the collection that needs it; empty if the backup is
    /// intact.
    pub damage: Vec<String>,
    /// Advice on what to do about the damage.
    pub notes: Vec<String>,
}

/// An object that a backup needs.
struct Used {
    content: Content,
    /// What needs the object, for messages.
    by: String,
}

/// Whether a failure concerns only one object, which is damaged or in archival storage.
pub(crate) fn is_of_object(failure: &Failure) -> bool {
    matches!(failure.code, Code::Corrupt | Code::Unsupported)
}

impl Location {
    /// Reads every byte of a backup. Damaged objects are noted at the location, so that the next
    /// backup replaces them.
    ///
    /// # Errors
    /// `Corrupt` if the document itself is damaged; or the location is unreachable.
    pub async fn verify(&self, backup: &Backup, progress: &Progress) -> Result<Findings, Failure> {
        progress.enter("verifying");
        let mut damage = Vec::new();
        let mut damaged = Vec::new();
        // The first use of each object.
        let mut objects: BTreeMap<Path, Used> = BTreeMap::new();
        for collection in &backup.collections {
            let of = format!(
                "collection {}.{}",
                backup.database_of(collection),
                collection.meta.name
            );
            for content in backup.models_of(&collection.meta) {
                let by = format!("{of}: its local model");
                if content.size == 0 {
                    damage.push(format!(
                        "{by} {} was not in the server's store",
                        content.blake3
                    ));
                } else {
                    let place = self.object(content.blake3);
                    objects.entry(place).or_insert(Used { content, by });
                }
            }
            let manifests = self.manifests(collection).await.into_iter();
            for (manifest, named) in manifests.zip(&collection.manifests) {
                match manifest {
                    Ok(manifest) => {
                        for object in manifest.iter().flat_map(Manifest::objects) {
                            let used = || Used {
                                content: object.into(),
                                by: format!("{of}: {}", object.path),
                            };
                            let place = self.path_of(object);
                            objects.entry(place).or_insert_with(used);
                        }
                    }
                    Err(failure) if is_of_object(&failure) => {
                        damage.push(format!("{of}: manifest: {failure}"));
                        damaged.extend(named.map(|content| content.blake3));
                    }
                    Err(failure) => return Err(failure),
                }
            }
        }
        let bytes = objects.values().map(|used| used.content.size).sum();
        progress.expect(objects.len() as u64, bytes);
        let objects = objects.into_iter();
        let checks: Vec<_> = objects
            .map(|(path, used)| self.check_object(path, used, progress))
            .collect();
        let found = stream::iter(checks).buffered(COPIES);
        let found: Vec<Option<(Digest, String)>> = found.try_collect().await?;
        for (digest, problem) in found.into_iter().flatten() {
            damaged.push(digest);
            damage.push(problem);
        }
        let notes = self.remember(&damaged).await.into_iter().collect();
        Ok(Findings { damage, notes })
    }

    /// What is wrong with an object, if anything is.
    async fn check_object(
        &self,
        path: Path,
        used: Used,
        progress: &Progress,
    ) -> Result<Option<(Digest, String)>, Failure> {
        let Used { content, by } = used;
        let found = transfer::verify(self.place(&path), content, progress).await;
        progress.done(0);
        match found {
            Ok(()) => Ok(None),
            Err(problem @ (StorageError::Damaged { .. } | StorageError::NotFound { .. })) => {
                Ok(Some((content.blake3, format!("{by}: {problem}"))))
            }
            Err(other) => match self.failure(other) {
                archived if is_of_object(&archived) => {
                    Ok(Some((content.blake3, format!("{by}: {archived}"))))
                }
                unreachable => Err(unreachable),
            },
        }
    }

    /// Records which objects are damaged. Returns advice for the user.
    async fn remember(&self, damaged: &[Digest]) -> Option<String> {
        if damaged.is_empty() {
            return None;
        }
        if self.kept_in.is_some() {
            let advice = "these are the server's own objects: run `holdfast store scrub --repair`, or restore their collections from a copy in another place";
            return Some(advice.to_owned());
        }
        for digest in damaged {
            if let Err(failure) = self.note_damage(*digest).await {
                return Some(format!(
                    "later backups rely on these objects, because the damage could not be noted: delete the files, or verify with the right to write ({failure})"
                ));
            }
        }
        let advice = "the next backup that needs these objects copies them again, which repairs this one too; if a lifecycle rule of the bucket has deleted or archived them, make backups with --full";
        Some(advice.to_owned())
    }

    /// The manifests of a collection, in order of shards.
    pub(crate) async fn manifests(
        &self,
        collection: &BackedUpCollection,
    ) -> Vec<Result<Option<Manifest>, Failure>> {
        let named = collection.manifests.iter().zip(collection.meta.shard_ids());
        let reads = named.map(|(content, shard)| async move {
            match content {
                Some(content) => self.manifest(*content, shard).await.map(Some),
                None => Ok(None),
            }
        });
        let reads: Vec<_> = reads.collect();
        stream::iter(reads).buffered(REQUESTS).collect().await
    }

    pub(crate) async fn manifest(
        &self,
        content: Content,
        shard: ShardId,
    ) -> Result<Manifest, Failure> {
        let bytes = self.read_object(content).await?;
        let manifest = decode_manifest(&bytes).and_then(|manifest| {
            if manifest.shard != shard {
                return Err(format!(
                    "it is that of shard {}, not {shard}",
                    manifest.shard
                ));
            }
            if !manifest.delete_logs.is_empty() {
                return Err("it has delete logs, which no backup has".to_owned());
            }
            Ok(manifest)
        });
        let path = self.object(content.blake3);
        manifest.map_err(|problem| StorageError::damaged(&path, problem).into())
    }
}
