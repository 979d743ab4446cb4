//! Lists the objects of shards that a store needs, each with the name of its user.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use holdfast_meta::Definition;
use holdfast_storage::{
    ObjectInfo, ObjectPath,
    history::{FirstBases, Kind, Listing, Subject},
};
use holdfast_types::{Code, CollectionId, Failure, ShardId, Timestamp};

use super::{Pass, pass::Target, unless_damaged};
use crate::window::Retention;

/// An object, and what needs it.
#[derive(Clone)]
pub(super) struct Needed {
    pub(super) object: ObjectInfo,
    /// The first user of the object that was found, for messages.
    pub(super) user: Arc<str>,
    /// The shards that can't be read without the object.
    pub(super) live: Vec<ShardId>,
}

/// What a store must have, as far as its manifests can be read.
#[derive(Default)]
pub(super) struct Checklist {
    pub(super) objects: BTreeMap<ObjectPath, Needed>,
    /// The backups in the server's own store whose list of objects can't be read, each with the
    /// reason.
    pub(super) damaged_backups: BTreeMap<String, String>,
}

impl Checklist {
    fn add(&mut self, object: &ObjectInfo, user: &Arc<str>, live: Option<ShardId>) {
        let new = || Needed {
            object: object.clone(),
            user: Arc::clone(user),
            live: Vec::new(),
        };
        self.objects
            .entry(object.path.clone())
            .or_insert_with(new)
            .live
            .extend(live);
    }
}

impl Pass<'_> {
    /// Collects the objects that `target` must have. `imported` has the files that archived records
    /// name.
    pub(super) async fn needs(
        &self,
        target: &Target,
        imported: &[ObjectInfo],
    ) -> Result<Checklist, Failure> {
        let mut needs = Checklist::default();
        let mut present = Vec::new();
        if self.request.collections.is_empty() {
            present.push(self.first.history.present_base(None).await?);
        }
        for id in &self.request.collections {
            present.push(
                self.first
                    .history
                    .present_base(Some(CollectionId(*id)))
                    .await?,
            );
        }
        let snapshot = self.scrub.catalog.snapshot();
        let is_live = |id| {
            snapshot
                .collection(id)
                .is_some_and(|meta| meta.moment.is_none())
        };
        for base in &present {
            for (shard, manifest) in base.manifests() {
                if is_live(shard.collection) {
                    // Until that manifest arrives, a bootstrap would use an earlier one.
                    if target.is_second
                        && target.store.size(&manifest.path).await?.is_none()
                        && let Some(earlier) = target.history.last_copied(*shard).await?
                    {
                        let user = self.name_of(shard.collection).into();
                        for object in earlier.objects() {
                            needs.add(object, &user, None);
                        }
                    }
                    let live = (!target.is_second).then_some(*shard);
                    self.add_manifest(
                        target,
                        manifest,
                        self.name_of(shard.collection),
                        live,
                        &mut needs,
                    )
                    .await?;
                }
            }
        }
        let replayed_from = if imported.is_empty() {
            &[]
        } else {
            &present[..]
        };
        let restart = target.history.present_needs(replayed_from).await?;
        for object in imported {
            let Some(shard) = object.path.name().shard() else {
                continue;
            };
            if is_live(shard.collection)
                && self.covers(shard.collection)
                && restart.replays(&object.path)
            {
                needs.add(
                    object,
                    &self.name_of(shard.collection).into(),
                    (!target.is_second).then_some(shard),
                );
            }
        }
        if target.is_second {
            self.add_retained(target, imported, &mut needs).await?;
        } else if !self.request.only_live {
            self.add_own_backups(&mut needs).await?;
            let kept = self.scrub.window.restorable_retention().await?;
            self.add_window(&kept, imported, &mut needs).await?;
        }
        Ok(needs)
    }

    pub(super) fn name_of(&self, id: CollectionId) -> String {
        let snapshot = self.scrub.catalog.snapshot();
        let named = snapshot.collection(id).and_then(|meta| {
            Some(format!(
                "collection {}.{}",
                snapshot.database_by_id(meta.database)?.name,
                meta.name
            ))
        });
        named.unwrap_or_else(|| format!("the dropped collection {id}"))
    }

    fn past_of(&self, object: &ObjectInfo) -> String {
        format!(
            "the past of {}",
            self.name_of(object.path.name().collection())
        )
    }

    async fn add_manifest(
        &self,
        target: &Target,
        object: &ObjectInfo,
        user: String,
        live: Option<ShardId>,
        needs: &mut Checklist,
    ) -> Result<(), Failure> {
        if needs.objects.contains_key(&object.path) {
            return Ok(());
        }
        let manifest = unless_damaged(target.history.manifest(object).await)?;
        let is_copying = target.is_second
            && self
                .second_status()
                .is_none_or(|it| !it.files_lag.is_zero());
        if manifest.is_none() && is_copying && target.store.size(&object.path).await?.is_none() {
            return Ok(());
        }
        let user = user.into();
        for object in manifest.iter().flat_map(|it| it.objects()).chain([object]) {
            needs.add(object, &user, live);
        }
        Ok(())
    }

    /// Adds the objects that the bases of a second bucket name. It must have all of them, except
    /// those that it recorded as never received.
    async fn add_retained(
        &self,
        target: &Target,
        imported: &[ObjectInfo],
        needs: &mut Checklist,
    ) -> Result<(), Failure> {
        let listing = target.history.list().await?;
        let Some(oldest) = listing.oldest_base() else {
            return Ok(());
        };
        let mut firsts = FirstBases::of_all(oldest.ts);
        for entry in listing.entries() {
            if let Kind::Purge(id) = entry.kind {
                firsts.own.insert(id, listing.purged(id));
            }
        }
        let snapshot = self.scrub.catalog.snapshot();
        let mut imported = Vec::from_iter(imported);
        imported.retain(|it| snapshot.collection(it.path.name().collection()).is_some());
        self.add_past(target, &listing, firsts, imported, needs)
            .await
    }

    pub(super) async fn add_window(
        &self,
        kept: &Retention,
        imported: &[ObjectInfo],
        needs: &mut Checklist,
    ) -> Result<(), Failure> {
        let mut firsts = kept.first_bases();
        let mut whole = HashSet::new();
        for (id, first) in &mut firsts.own {
            let since = self
                .kept_since(&kept.listing, *id, kept.collections[id].window)
                .await?;
            *first = since.max(*first);
            whole.extend((since == Timestamp::ZERO).then_some(*id));
        }
        let mut imported = Vec::from_iter(imported);
        imported.retain(|it| whole.contains(&it.path.name().collection()));
        self.add_past(&self.first, &kept.listing, firsts, imported, needs)
            .await
    }

    /// Adds what the bases need from `firsts` on, with those `imported` files that their replays read.
    async fn add_past(
        &self,
        target: &Target,
        listing: &Listing,
        firsts: FirstBases,
        imported: Vec<&ObjectInfo>,
        needs: &mut Checklist,
    ) -> Result<(), Failure> {
        // The scrub of the history reports damaged bases.
        let (past, _) = target.history.needs(listing, firsts).await?;
        let manifests: Vec<_> = past.manifests().collect();
        for manifest in manifests {
            self.add_manifest(target, manifest, self.past_of(manifest), None, needs)
                .await?;
        }
        for object in imported {
            if past.replays(&object.path) {
                needs.add(object, &self.past_of(object).into(), None);
            }
        }
        Ok(())
    }

    /// Returns the timestamp from which a collection's history must be complete. Earlier objects
    /// may have expired under a shorter window, or been left behind by a failover, which is not
    /// damage.
    async fn kept_since(
        &self,
        listing: &Listing,
        id: CollectionId,
        window: std::time::Duration,
    ) -> Result<Timestamp, Failure> {
        let snapshot = self.scrub.catalog.snapshot();
        let lost = snapshot.topology().map(|it| it.lost_until(id));
        let subject = Subject::Collection(id);
        let mut since = lost.unwrap_or_default();
        for ts in Vec::from_iter(listing.changes(subject, Timestamp::ZERO)) {
            let before = unless_damaged(self.first.history.definition_before(subject, ts).await)?;
            if let Some(Some(Definition::Collection(meta))) = before
                && self.scrub.window.window_of(&meta) < window
            {
                let shorter_ms = self.scrub.window.window_of(&meta).as_millis() as u64;
                since = since.max(Timestamp::from_unix_ms(
                    ts.unix_ms().saturating_sub(shorter_ms),
                ));
            }
        }
        Ok(since)
    }

    async fn add_own_backups(&self, needs: &mut Checklist) -> Result<(), Failure> {
        let Some(place) = self.scrub.own_backups.used_place().await? else {
            return Ok(());
        };
        for name in place.names().await?.0 {
            let reading = async {
                let backup = place.read(&name).await?;
                for collection in &backup.collections {
                    let user = format!(
                        "collection {}.{} in backup {name}",
                        backup.database_of(collection),
                        collection.meta.name
                    )
                    .into();
                    for file in place.files(collection).await? {
                        needs.add(&file, &user, None);
                    }
                }
                Ok::<_, Failure>(())
            };
            match reading.await {
                // The backup was deleted meanwhile.
                Err(failure) if failure.code == Code::InvalidArgument => {}
                Err(failure) if failure.code == Code::Corrupt => {
                    drop(needs.damaged_backups.insert(name, failure.message));
                }
                read => read?,
            }
        }
        Ok(())
    }
}
