//! Brings back a dropped partition, also one that was dropped before its collection was restored.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, PartitionMeta};
use holdfast_types::{Code, DatabaseId, Failure, Timestamp};

use super::{Window, dropped::last_write, moments::Past, replay::Target};
use crate::exports::PinnedState;

impl Window {
    /// A collection as it would be now if a partition had not been dropped. So rows of it whose keys
    /// were written or deleted since stay gone.
    ///
    /// # Errors
    /// `PartitionNotFound` if none of this name was dropped in the window. Otherwise as
    /// [`Self::collection_at`].
    pub(crate) async fn state_with_partition(
        &self,
        database: &str,
        collection: &str,
        partition: &str,
    ) -> Result<PinnedState, Failure> {
        let past = self.past().await?;
        let present = past.snapshot.resolve(database, collection)?;
        if present.partition(partition).is_some() {
            return Err(Failure::invalid(format!(
                "collection {collection} has a partition {partition}; for an earlier one of this name, restore the collection --at a time before its drop"
            )));
        }
        let (dropped, targets) = self.replays_since_drop(&past, present, partition).await?;
        let mut rows = None;
        let mut pins = Vec::new();
        for mut target in targets.into_iter().rev() {
            Arc::make_mut(&mut target.meta).partitions = vec![dropped.clone()];
            target.first_rows = rows;
            let (mut replayed, kept) = self.replay(&past.listing, &[target]).await?;
            rows = replayed.pop().map(|found| found.manifests);
            pins.extend(kept);
        }
        let (mut whole, kept) = self.exports.export(Arc::clone(present), past.now).await?;
        pins.extend(kept);
        for (manifest, more) in whole.manifests.iter_mut().zip(rows.unwrap_or_default()) {
            match (manifest, more) {
                (Some(manifest), Some(more)) => manifest.segments.extend(more.segments),
                (empty @ None, more) => *empty = more,
                (Some(_), None) => {}
            }
        }
        let partitions = &mut Arc::make_mut(&mut whole.meta).partitions;
        let place = partitions
            .iter()
            .rposition(|it| it.created <= dropped.created);
        partitions.insert(place.unwrap_or(0) + 1, dropped);
        let databases = vec![Arc::clone(past.snapshot.database(database)?)];
        self.exports
            .pinned_state(past.now, databases, vec![whole], pins)
            .await
    }

    /// The database that a collection was in when a partition of it was dropped.
    pub(crate) async fn database_of_partition(
        &self,
        database: &str,
        collection: &str,
        partition: &str,
    ) -> Result<DatabaseId, Failure> {
        let past = self.past().await?;
        let present = past.snapshot.resolve(database, collection)?;
        let (_, mut targets) = self.replays_since_drop(&past, present, partition).await?;
        let first = targets.pop().expect("the drop has a replay");
        let (_, then) = self.before(first.meta.id, first.base_until).await?;
        Ok(then.map_or(present.database, |then| then.database))
    }

    /// The partition of this name that was dropped last, and one replay for each id that the
    /// collection has had since, the newest first.
    async fn replays_since_drop(
        &self,
        past: &Past,
        present: &CollectionMeta,
        partition: &str,
    ) -> Result<(PartitionMeta, Vec<Target>), Failure> {
        let mut targets = Vec::new();
        let mut at = past.now;
        let name = &present.name;
        let mut next = self.incarnation(past, present.id).await?;
        while let Some(it) = next {
            let target = |base_until: Timestamp| {
                self.check_in_window(past, &it.meta, &it.changes, base_until)?;
                let id = it.meta.id;
                let shards = it.meta.shards.clone();
                let meta = Arc::new(CollectionMeta {
                    id,
                    shards,
                    created: it.meta.created,
                    ..present.clone()
                });
                Ok::<_, Failure>(Target {
                    meta,
                    at,
                    base_until,
                    first_rows: None,
                })
            };
            let dropped = it.changes.iter().rev().find_map(|(ts, before)| {
                let found = before.as_ref()?.partition(partition)?;
                (*ts <= it.until).then(|| (*ts, found.clone()))
            });
            // A later partition of this name may have been dropped in an unreadable change.
            if let Some(damaged) = it
                .last_damage
                .filter(|damaged| dropped.as_ref().is_none_or(|(ts, _)| ts < damaged))
            {
                self.before(it.meta.id, damaged).await?;
            }
            match dropped {
                Some((ts, dropped)) if ts <= at && (targets.is_empty() || ts < it.until) => {
                    targets.push(target(ts)?);
                    return Ok((dropped, targets));
                }
                Some((ts, _)) => {
                    return Err(Failure::new(
                        Code::PartitionNotFound,
                        format!(
                            "collection {name} was restored to a moment before it had partition {partition}: restore it --as another name --at a time before {}",
                            ts.to_utc()
                        ),
                    ));
                }
                None => {}
            }
            next = self.predecessor(past, &it).await?;
            if let Some((old, published)) = next.as_ref().zip(it.published()) {
                // A later restore may have gone back to before this one.
                if published <= at {
                    targets.push(target(published)?);
                    at = self.restored_moment(past, &it).await?;
                }
                at = at.min(last_write(old.until));
            }
        }
        let problem = format!(
            "no partition {partition} of collection {name} was dropped within the recovery window"
        );
        Err(Failure::new(Code::PartitionNotFound, problem))
    }
}
