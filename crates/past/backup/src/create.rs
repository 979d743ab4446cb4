//! Makes a backup: copies the objects that its location lacks, then writes the document.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use holdfast_crypto::WrappedKeyring;
use holdfast_meta::{CollectionMeta, DatabaseMeta};
use holdfast_storage::{
    Manifest, ObjectInfo, SegmentEntry, Store, encode_manifest,
    transfer::{Content, Destination, copy_lacking},
};
use holdfast_types::{Code, Failure, Lsn, Timestamp, backup::Logins};

use crate::{
    BackedUpCollection, BackedUpUsers, Backup, LeftOut, Location, Progress,
    contents::Contents,
    layout::{begun, check_name, document, folder_of_attempt},
    location::REQUESTS,
    models::expect_models,
    renewal::{ObjectWriter, is_retained},
};

/// Number of objects that are copied concurrently.
pub(crate) const COPIES: usize = 4;
/// Of the objects that a backup shares with earlier ones, it verifies at most this many bytes. So a
/// backup that is no larger relies on no object that was not compared with its hash.
pub const VERIFIED_BYTES_MAX: u64 = 64 << 20;

/// What a backup has to contain.
#[derive(Clone, Debug)]
pub struct BackedUpState {
    /// The timestamp of the state.
    pub ts: Timestamp,
    /// The version of this program.
    pub release: String,
    /// The cluster and the timeline of this server. `None` for a state that is not stored as a backup.
    pub server: Option<String>,
    /// The databases.
    pub databases: Vec<Arc<DatabaseMeta>>,
    /// The collections.
    pub collections: Vec<ExportedCollection>,
    /// Whether the server asks for logins.
    pub logins: Logins,
    /// The users to back up, or `None` for a backup without users.
    pub users: Option<BackedUpUsers>,
    /// The first id that was not allocated.
    pub next_id: i64,
}

/// A collection as it was at a timestamp. Its objects must be kept until the backup is complete.
#[derive(Clone, Debug)]
pub struct ExportedCollection {
    /// The collection's definition.
    pub meta: Arc<CollectionMeta>,
    /// A manifest for each shard, without delete logs; `None` if the shard has no rows.
    pub manifests: Vec<Option<Manifest>>,
}

impl ExportedCollection {
    /// Number of rows that are not deleted.
    #[must_use]
    pub fn rows(&self) -> u64 {
        let segments = self.manifests.iter().flatten().flat_map(|m| &m.segments);
        segments.map(SegmentEntry::live_rows).sum()
    }
}

/// A backup that was started and is not yet complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    pub(crate) name: String,
    pub(crate) folder: String,
    /// An id that distinguishes this attempt from others to make a backup of the same name.
    attempt: String,
    /// Whether to copy all objects, without reusing those already at the location.
    is_full: bool,
    /// The damaged collections that the backup will lack.
    pub left_out: Vec<LeftOut>,
    /// See [`Backup::last_records`].
    pub last_records: Vec<Lsn>,
}

impl Begun {
    /// Copies all objects, including those already at the location. They are then as new as the
    /// backup, which matters for bucket rules based on an object's age.
    #[must_use]
    pub fn in_full(self) -> Self {
        Self {
            is_full: true,
            ..self
        }
    }
}

impl Location {
    /// Announces a backup, so that no object that it may need is deleted. An incomplete backup with
    /// this name is resumed.
    ///
    /// # Errors
    /// `InvalidArgument` for an invalid or taken name; `Unavailable` while objects are being
    /// deleted; or the location is unreachable.
    pub async fn begin(&self, name: &str) -> Result<Begun, Failure> {
        let mut begun = self.plan(name)?;
        self.announce(&mut begun).await?;
        Ok(begun)
    }

    /// A new attempt that has not been announced yet.
    pub(crate) fn plan(&self, name: &str) -> Result<Begun, Failure> {
        check_name(name)?;
        let attempt = uuid::Uuid::new_v4().simple().to_string();
        Ok(Begun {
            name: name.to_owned(),
            folder: match self.kept_in {
                None => name.to_owned(),
                Some(_) => folder_of_attempt(name, &attempt),
            },
            attempt,
            is_full: false,
            left_out: Vec::new(),
            last_records: Vec::new(),
        })
    }

    pub(crate) async fn announce(&self, backup: &mut Begun) -> Result<(), Failure> {
        let Begun {
            name,
            folder,
            attempt,
            ..
        } = backup;
        let found = self.find(Some(name)).await?;
        if found.iter().any(|found| found.is_complete) {
            return Err(Failure::invalid(format!(
                "there is a backup {name} in {} already: choose another name, or delete it first",
                self.name()
            )));
        }
        // The order matters: a deletion does these steps in reverse.
        match self.try_put(&begun(folder), attempt.clone().into()).await {
            // The marker of the earlier attempt keeps deletions away as well as a new one would.
            Err(error) if is_retained(&error) => {
                let earlier = self.get(&begun(folder)).await?;
                let earlier = earlier.ok_or_else(|| self.failure(error))?;
                *attempt = String::from_utf8_lossy(&earlier).into_owned();
            }
            done => done.map_err(|error| self.failure(error))?,
        }
        self.wait_for_deletions(folder).await
    }

    /// Copies what is missing, and completes the backup.
    ///
    /// # Errors
    /// `Corrupt` if an object of the store is damaged; `InvalidArgument` if a backup of this name was
    /// completed meanwhile; `Conflict` if it was deleted or begun again meanwhile; or a store is
    /// unreachable. There is no backup then. What was copied stays, for the next attempt.
    pub async fn complete(
        &self,
        backup: &Begun,
        state: &BackedUpState,
        store: &Store,
        progress: &Progress,
    ) -> Result<Backup, Failure> {
        let mut collections = Vec::with_capacity(state.collections.len());
        let mut manifests: Vec<(Content, Bytes)> = Vec::new();
        for collection in &state.collections {
            let (described, encoded) = describe(collection).await?;
            collections.push(described);
            manifests.extend(encoded);
        }
        let objects = state.collections.iter();
        let objects = objects.flat_map(|collection| collection.manifests.iter().flatten());
        let objects = objects.flat_map(Manifest::objects);
        let objects: BTreeMap<Content, &ObjectInfo> =
            objects.map(|object| (object.into(), object)).collect();
        let keyrings = keyrings_of(&objects, store)?;
        let mut needed: Vec<Content> = manifests.iter().map(|(content, _)| *content).collect();
        needed.extend(objects.keys().filter(|_| self.kept_in.is_none()));
        let mut models = self.needed_models(state, store).await?;
        needed.extend(&models);
        let present = if backup.is_full {
            Contents::default()
        } else {
            // Each backup begins to verify at another object.
            let first = state.ts.unix_ms() % needed.len().max(1) as u64;
            needed.rotate_left(first as usize);
            self.reusable_contents(&needed).await?
        };
        let writer = &ObjectWriter::new(self, state.ts);
        expect_models(&models, progress);
        self.copy_objects(objects, store, &present, writer, progress)
            .await?;
        self.copy_models(&mut models, (store, &present), writer, progress)
            .await?;
        manifests.retain(|(content, _)| !present.has(*content));
        let writes = manifests.into_iter().map(|(content, bytes)| async move {
            let bytes = &bytes;
            let put = |path| async move { self.try_put(&path, bytes.clone()).await };
            let written = writer.write(content.blake3, put).await;
            written.map_err(|failure| failure.within(self.name()))
        });
        let writes: Vec<_> = writes.collect();
        let written = stream::iter(writes).buffer_unordered(REQUESTS);
        written.try_collect::<()>().await?;
        let made = Backup {
            name: backup.name.clone(),
            ts: state.ts,
            release: state.release.clone(),
            server: state.server.clone(),
            databases: state.databases.iter().map(|d| (**d).clone()).collect(),
            collections,
            logins: state.logins,
            next_id: Some(state.next_id),
            users: state.users.clone(),
            left_out: backup.left_out.clone(),
            keyrings,
            last_records: backup.last_records.clone(),
            models,
        };
        progress.enter("completing");
        self.publish(backup, &made).await?;
        Ok(made)
    }

    pub(crate) async fn publish(&self, backup: &Begun, made: &Backup) -> Result<(), Failure> {
        let name = &backup.name;
        let path = document(&backup.folder);
        self.check_begun(backup).await?;
        let encoded = made.encode();
        match self.create(&path, encoded.clone()).await {
            Err(taken) if taken.code == Code::Conflict => {
                // A put that is repeated after a lost answer finds its own document.
                if self.get(&path).await? != Some(encoded) {
                    return Err(Failure::invalid(format!(
                        "a backup {name} was completed in {} meanwhile",
                        self.name()
                    )));
                }
            }
            done => done?,
        }
        // A deletion removes the `begun` marker before it checks which objects are needed. So if
        // the marker is still there, any deletion will see the document.
        let still_begun = self.check_begun(backup).await;
        if matches!(&still_begun, Err(failure) if failure.code == Code::Conflict) {
            self.remove(&path).await?;
        }
        still_begun
    }

    /// Refuses a backup that was deleted while in progress: objects that it relies on may be gone.
    async fn check_begun(&self, backup: &Begun) -> Result<(), Failure> {
        let found = self.get(&begun(&backup.folder)).await?;
        let what = match found {
            Some(attempt) if attempt == backup.attempt => return Ok(()),
            Some(_) => "begun again",
            None => "deleted",
        };
        Err(Failure::new(
            Code::Conflict,
            format!(
                "backup {} was {what} in {} while it was made: create it again",
                backup.name,
                self.name()
            ),
        ))
    }

    /// Copies the objects that are not there, or damaged.
    async fn copy_objects(
        &self,
        objects: BTreeMap<Content, &ObjectInfo>,
        store: &Store,
        present: &Contents,
        writer: &ObjectWriter<'_>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let bytes = objects.keys().map(|content| content.size).sum();
        progress.expect(objects.len() as u64, bytes);
        progress.enter("copying");
        let objects: Vec<ObjectInfo> = objects.into_values().cloned().collect();
        let to = Upload {
            location: self,
            store,
            present,
            writer,
            progress,
        };
        copy_lacking(&objects, &to, COPIES).await.map(drop)
    }
}

/// Copies objects of a store to a location.
struct Upload<'u> {
    location: &'u Location,
    store: &'u Store,
    present: &'u Contents,
    writer: &'u ObjectWriter<'u>,
    progress: &'u Progress,
}

impl Destination for Upload<'_> {
    fn has<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<bool, Failure>> {
        let has = self.location.kept_in.is_some() || self.present.has(object.into());
        if has {
            self.progress.done(object.size);
        }
        Box::pin(std::future::ready(Ok(has)))
    }

    fn copy<'a>(&'a self, object: &'a ObjectInfo) -> BoxFuture<'a, Result<(), Failure>> {
        let put = move |path| async move {
            let to = self.location.place(&path);
            self.store.copy_to(object, to, self.progress).await
        };
        Box::pin(async move {
            self.writer.write(object.blake3, put).await?;
            self.progress.done(0);
            Ok(())
        })
    }
}

/// The wrapped keyrings without which these objects can't be read.
fn keyrings_of(
    objects: &BTreeMap<Content, &ObjectInfo>,
    store: &Store,
) -> Result<Vec<WrappedKeyring>, Failure> {
    let keys = objects.values().filter_map(|object| object.key());
    let ids: BTreeSet<_> = keys.map(|key| key.keyring).collect();
    let wrapped = |id| {
        store.keys().wrapped(id).ok_or_else(|| {
            Failure::new(
                Code::Locked,
                format!("keyring {id} is missing, so the backup could not be restored"),
            )
        })
    };
    ids.into_iter().map(wrapped).collect()
}

/// The entry of a collection in the document, and its encoded manifests.
async fn describe(
    collection: &ExportedCollection,
) -> Result<(BackedUpCollection, Vec<(Content, Bytes)>), Failure> {
    let mut described = BackedUpCollection {
        meta: (*collection.meta).clone(),
        manifests: Vec::with_capacity(collection.manifests.len()),
        rows: collection.rows(),
        bytes: 0,
        objects: 0,
    };
    let mut encoded = Vec::new();
    for manifest in &collection.manifests {
        let Some(manifest) = manifest else {
            described.manifests.push(None);
            continue;
        };
        let bytes = encode_manifest(manifest);
        let content = Content::of(bytes.clone()).await?;
        described.manifests.push(Some(content));
        described.bytes += content.size + manifest.objects().map(|o| o.size).sum::<u64>();
        described.objects += 1 + manifest.objects().count() as u64;
        encoded.push((content, bytes));
    }
    Ok((described, encoded))
}
