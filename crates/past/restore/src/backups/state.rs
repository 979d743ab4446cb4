//! The state of all collections at one timestamp, without stopping anything.
//!
//! First every channel reports its position, so that the timestamp is after every write that was
//! acknowledged before the task began. It is chosen while no definition is being changed. Then the
//! owners of the shards export them as they were at that timestamp, whatever is written meanwhile.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use holdfast_backup::{BackedUpState, ExportedCollection, LeftOut};
use holdfast_meta::{
    CatalogSnapshot, CollectionMeta, DatabaseMeta, format_level::cluster_id_in, keys,
};
use holdfast_node_api::read::Guarantee;
use holdfast_proto::backup::{BackupScope, NewBackup};
use holdfast_storage::mirror::Position;
use holdfast_storage::{Manifest, decode_manifest, gc::Pin};
use holdfast_types::{Code, CollectionId, Failure, Timestamp, backup::Logins};

use super::{partial::leave_out, test_restore::is_test_database};
use crate::{RestoreService, STORE_WAIT};

/// Number of collections that are exported concurrently.
const EXPORTS: usize = 4;
/// How many times a new timestamp is chosen because a collection was dropped or truncated
/// meanwhile.
const TRIES_MAX: usize = 10;
/// Interval between reminders that merges must keep the rows of the chosen timestamp.
const RENEWAL: Duration = Duration::from_secs(30);

/// An exported state whose objects are protected from garbage collection while this value lives.
pub(crate) struct PinnedState {
    pub(crate) state: BackedUpState,
    pub(crate) pins: Vec<Pin>,
    /// A line for each collection that the state should have, but lacks.
    pub(crate) left_out: Vec<String>,
}

impl PinnedState {
    /// The collection of a single-collection state.
    pub(super) fn only(&self) -> Result<&ExportedCollection, Failure> {
        match &*self.state.collections {
            [only] => Ok(only),
            all => Err(Failure::internal(format!(
                "{} collections were exported instead of one",
                all.len()
            ))),
        }
    }
}

/// What a backup has to contain.
pub(crate) struct Selection {
    pub(crate) databases: Vec<Arc<DatabaseMeta>>,
    pub(crate) collections: Vec<Arc<CollectionMeta>>,
}

impl RestoreService {
    /// Returns the id that distinguishes this server's backups from those of others. A bootstrapped
    /// server gets a new id, because it may lack rows that its predecessor's backups have.
    pub(super) async fn server_id(&self) -> Result<String, Failure> {
        let stored = self.parts.manifests.meta().get(keys::CLUSTER_ID).await?;
        let cluster = stored.and_then(|it| cluster_id_in(&it.value));
        let cluster = cluster
            .map(u128::from_be_bytes)
            .ok_or_else(|| Failure::internal("the metadata store has no cluster id"))?;
        Ok(format!(
            "{cluster:032x}/{}",
            Position::of(self.parts.manifests.meta()).await?.timeline
        ))
    }

    /// The present state of what a backup is to contain, and the damaged collections that it lacks.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`; or a node or a store is unreachable.
    pub(crate) async fn state_now(
        &self,
        new: &NewBackup,
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let (logins, users) = self.users_now(new.with_users).await?;
        let (mut pinned, left_out) = self.intact_state(&new.scopes).await?;
        pinned.state.logins = logins;
        pinned.state.users = users;
        Ok((pinned, left_out))
    }

    /// The present state of some collections, or of all, without users.
    pub(super) async fn present_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<PinnedState, Failure> {
        whole(self.intact_state(scopes).await?)
    }

    async fn intact_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let mut tries = 0;
        loop {
            tries += 1;
            let exporting = Box::pin(self.try_state(scopes));
            match self.parts.store.unless_down(STORE_WAIT, exporting).await {
                Err(failure)
                    if tries < TRIES_MAX
                        && matches!(
                            failure.code,
                            Code::Conflict | Code::CollectionNotFound | Code::SnapshotTooOld
                        )
                        && self.has_all(scopes) =>
                {
                    tracing::info!(error = %failure, "choosing a later timestamp for a backup");
                }
                state => return state,
            }
        }
    }

    fn has_all(&self, scopes: &[BackupScope]) -> bool {
        select(&self.parts.catalog.snapshot(), scopes).is_ok()
    }

    async fn try_state(
        &self,
        scopes: &[BackupScope],
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        self.wait_for_other_homes(scopes).await?;
        let (snapshot, ts) = self.present().await?;
        self.export_intact(select(&snapshot, scopes)?, ts).await
    }

    /// Waits for the writes to these collections that other sites have acknowledged. Their timestamps
    /// may be ahead of the clock here.
    async fn wait_for_other_homes(&self, scopes: &[BackupScope]) -> Result<(), Failure> {
        let streams = &self.parts.streams;
        let snapshot = self.parts.catalog.snapshot();
        let Selection { collections, .. } = select(&snapshot, scopes)?;
        let mut asked = BTreeSet::new();
        for meta in collections {
            // One read is enough for all collections on the same channels.
            if !snapshot.is_home_of(&meta) && asked.insert(meta.shards.clone()) {
                let point = streams.read_point(meta.id.into(), Guarantee::Strong).await;
                point.map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
            }
        }
        Ok(())
    }

    /// A timestamp after every write that this site has, and the definitions at it.
    pub(crate) async fn present(&self) -> Result<(Arc<CatalogSnapshot>, Timestamp), Failure> {
        let streams = &self.parts.streams;
        let channels = self.parts.channels.now().into_iter();
        let points: Vec<_> = channels
            .map(|channel| streams.point_of_channel(channel, Timestamp::ZERO))
            .collect();
        for point in try_join_all(points).await? {
            self.hlc.observe(point.ts);
        }
        Ok(self.parts.catalog.at_rest(|| self.hlc.next()).await)
    }

    /// Asks the shard owners to export collections whose definitions held at `ts`.
    pub(crate) async fn export_all(
        &self,
        selection: Selection,
        ts: Timestamp,
    ) -> Result<PinnedState, Failure> {
        whole(self.export_intact(selection, ts).await?)
    }

    /// Like [`Self::export_all`], without the collections that are damaged beyond repair.
    async fn export_intact(
        &self,
        selection: Selection,
        ts: Timestamp,
    ) -> Result<(PinnedState, Vec<LeftOut>), Failure> {
        let Selection {
            databases,
            collections,
        } = selection;
        let ids: Vec<CollectionId> = collections.iter().map(|meta| meta.id).collect();
        let exports = collections
            .into_iter()
            .map(|meta| self.export_repaired(&databases, meta, ts));
        let exports: Vec<_> = exports.collect();
        let exporting = stream::iter(exports).buffered(EXPORTS);
        let exported: Vec<Result<_, LeftOut>> = tokio::select! {
            exported = exporting.try_collect() => exported?,
            never = self.keep_readable(&ids, ts) => match never {},
        };
        let left_out = exported
            .iter()
            .filter_map(|it| it.as_ref().err().cloned())
            .collect();
        let (collections, pins): (Vec<_>, Vec<_>) = exported.into_iter().flatten().unzip();
        if collections.is_empty() {
            // A missing encryption key must not be reported as damage.
            ids.iter()
                .try_for_each(|id| self.parts.store.keys().check(*id))?;
        }
        let pinned = PinnedState {
            state: BackedUpState {
                ts,
                release: self.parts.release.clone(),
                databases: self.with_present_keys(databases),
                collections,
                logins: Logins::Unknown,
                users: None,
                next_id: self.parts.catalog.next_id().await?,
                server: Some(self.server_id().await?),
            },
            pins: pins.into_iter().flatten().collect(),
            left_out: Vec::new(),
        };
        Ok((pinned, left_out))
    }

    async fn export_repaired(
        &self,
        databases: &[Arc<DatabaseMeta>],
        meta: Arc<CollectionMeta>,
        ts: Timestamp,
    ) -> Result<Result<(ExportedCollection, Vec<Pin>), LeftOut>, Failure> {
        let mut exported = self.export(Arc::clone(&meta), ts).await;
        if exported.as_ref().is_err_and(|it| it.code == Code::Corrupt)
            && self.repair_collection(meta.id).await
        {
            exported = self.export(Arc::clone(&meta), ts).await;
        }
        match exported {
            Ok(exported) => Ok(Ok(exported)),
            Err(failure) => leave_out(databases, &meta, failure).map(Err),
        }
    }

    /// Makes merges keep the rows that these collections had at `ts`, as for an iterator. Otherwise
    /// exports that take longer than dead rows are kept would have to start over each time.
    async fn keep_readable(&self, collections: &[CollectionId], ts: Timestamp) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL).await;
            for id in collections {
                let now_ms = self.wall_clock().unix_ms();
                if let Err(error) = self.parts.catalog.protect(*id, ts, now_ms).await {
                    tracing::debug!(collection = %id, %error, "the rows for a backup are not protected from merges; a later timestamp may be necessary");
                }
            }
        }
    }

    /// Has the owners of its shards export a collection whose definition held at `ts`.
    pub(crate) async fn export(
        &self,
        meta: Arc<CollectionMeta>,
        ts: Timestamp,
    ) -> Result<(ExportedCollection, Vec<Pin>), Failure> {
        self.parts.store.keys().check(meta.database)?;
        let _until_pinned = self.space.pinning.read().await;
        let exported = self.parts.streams.export(meta.id.into(), ts).await;
        let exported = exported.map_err(|f| f.within(format_args!("collection {}", meta.name)))?;
        let mut manifests: Vec<Option<Manifest>> = vec![None; meta.shards.len()];
        let mut pins = Vec::new();
        for shard in exported {
            let slot = manifests.get_mut(shard.shard as usize).ok_or_else(|| {
                Failure::internal(format!("collection {} has no such shard", meta.id))
            })?;
            let Some(bytes) = shard.manifest else {
                continue;
            };
            let mut manifest = decode_manifest(&bytes).map_err(Failure::internal)?;
            // Rows of a dropped partition may not have been removed yet.
            let exists = |id| meta.partition_by_id(id).is_some();
            manifest
                .segments
                .retain(|segment| exists(segment.partition));
            pins.push(self.pins.manifest(&manifest));
            *slot = (!manifest.segments.is_empty()).then_some(manifest);
        }
        self.check_unchanged(&meta)?;
        Ok((ExportedCollection { meta, manifests }, pins))
    }

    /// Refuses an export if rows or fields may have been removed since its timestamp was chosen: a
    /// merge may have left out the values of a dropped field by now.
    fn check_unchanged(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let now = snapshot.require_collection(meta.id)?;
        let mut partitions = meta.partitions.iter();
        let has_lost = partitions.any(|partition| now.partition_by_id(partition.id).is_none());
        if has_lost || now.truncated != meta.truncated || now.schema != meta.schema {
            return Err(Failure::new(
                Code::Conflict,
                format!(
                    "rows or fields of collection {} were changed meanwhile",
                    meta.name
                ),
            ));
        }
        Ok(())
    }
}

/// Refuses a state that lacks a collection.
fn whole((pinned, mut left_out): (PinnedState, Vec<LeftOut>)) -> Result<PinnedState, Failure> {
    left_out
        .pop()
        .map_or(Ok(pinned), |it| Err(Failure::new(Code::Corrupt, it.reason)))
}

pub(crate) fn select(
    snapshot: &CatalogSnapshot,
    scopes: &[BackupScope],
) -> Result<Selection, Failure> {
    if scopes.is_empty() {
        let databases = snapshot
            .databases()
            .filter(|database| !is_test_database(database));
        let databases: Vec<_> = databases.cloned().collect();
        let mut collections: Vec<_> = snapshot.collections().cloned().collect();
        collections.retain(|meta| databases.iter().any(|found| found.id == meta.database));
        collections.sort_by_key(|meta| meta.id);
        return Ok(Selection {
            databases,
            collections,
        });
    }
    let mut databases: BTreeSet<&str> = BTreeSet::new();
    let mut ids: BTreeSet<CollectionId> = BTreeSet::new();
    for scope in scopes {
        let (database, only) = scope.names();
        databases.insert(database);
        match only {
            None => {
                let all = snapshot.collections_of(database)?;
                ids.extend(all.iter().map(|meta| meta.id));
            }
            Some(collection) => {
                ids.insert(snapshot.resolve(database, collection)?.id);
            }
        }
    }
    let databases = databases
        .into_iter()
        .map(|name| snapshot.database(name).cloned());
    let collections = ids
        .into_iter()
        .map(|id| snapshot.require_collection(id).cloned());
    Ok(Selection {
        databases: databases.collect::<Result<_, _>>()?,
        collections: collections.collect::<Result<_, _>>()?,
    })
}
