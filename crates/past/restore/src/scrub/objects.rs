//! Verifies the objects of shards, and has lost indexes rebuilt.

use std::{
    collections::{HashMap, HashSet},
    sync::atomic::Ordering::Relaxed,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_node_api::coordinator::ScrubFinding;
use holdfast_storage::{
    CommitError, ObjectInfo, ObjectPath, StorageError, imported::was_left_out, paths::ObjectName,
    store::ListedObject,
};
use holdfast_types::{Code, Coded, Failure, ShardId, Timestamp};
use tokio::time::sleep;

use super::{
    Pass,
    definitions::own_backup,
    needed::Needed,
    pass::{POLL, Target},
};

/// What a request costs, in bytes that could be read in its time.
const REQUEST_BYTES: u64 = 64 << 10;

/// Number of objects that are looked up concurrently.
const LOOKS: usize = 64;

type Listed = HashMap<ObjectPath, ListedObject>;

pub(crate) fn is_index(path: &ObjectPath) -> bool {
    matches!(path.name(), ObjectName::Index { .. })
}

impl Pass<'_> {
    pub(super) async fn scrub_objects(
        &self,
        target: &Target,
        imported: &[ObjectInfo],
    ) -> Result<(), Failure> {
        let mut needs = Box::pin(self.needs(target, imported)).await?;
        let mut listed = Listed::new();
        if !target.is_second && self.request.collections.is_empty() && !needs.objects.is_empty() {
            listed = target.store.list_all().await?;
            self.scrub
                .verified
                .lock()
                .retain(|path, _| listed.contains_key(path));
        }
        let mut seen = HashSet::new();
        loop {
            // Later rounds have the files of late or repaired manifests, wherever the checkpoint is.
            let is_first = seen.is_empty();
            needs.objects.retain(|path, _| seen.insert(path.clone()));
            let mut objects = Vec::from_iter(needs.objects.values().map(|it| &it.object));
            objects.retain(|it| {
                !is_first || !self.was_read(&target.span_of(&it.path), it.path.as_str())
            });
            let suspects = self.check_all(target, objects, &listed).await?;
            if suspects.is_empty() && needs.damaged_backups.is_empty() {
                return Ok(());
            }
            // Check the suspects again: they may have become garbage meanwhile, or still have been
            // in transit.
            sleep(POLL).await;
            needs = Box::pin(self.needs(target, imported)).await?;
            let mut has_more = false;
            for (object, _) in suspects {
                let is_manifest = matches!(object.path.name(), ObjectName::Manifest { .. });
                if let Some(needed) = needs.objects.get(&object.path)
                    && let Some(problem) =
                        problem(target.store.verify_throttled(&object, self).await)?
                {
                    let is_repaired = self.handle(target, needed, &problem).await?;
                    has_more |= is_repaired && is_manifest;
                } else {
                    // The manifest has arrived or was replaced. Add only one round for that,
                    // because a busy shard always has a newer one.
                    has_more |= is_first && is_manifest;
                }
            }
            if !has_more {
                break;
            }
            needs = Box::pin(self.needs(target, imported)).await?;
        }
        for (name, problem) in needs.damaged_backups {
            let object = own_backup(&name);
            let is_known = self
                .report
                .lock()
                .findings
                .iter()
                .any(|it| it.object == object && it.repair.is_none());
            if !is_known {
                let problem = format!("backup {name} can't be restored, so delete it: {problem}");
                self.note_other(target, object, problem, None).await;
            }
        }
        Ok(())
    }

    /// Those of the objects that are damaged or missing, each with what is wrong.
    pub(super) async fn check_all(
        &self,
        target: &Target,
        mut objects: Vec<&ObjectInfo>,
        listed: &Listed,
    ) -> Result<Vec<(ObjectInfo, String)>, Failure> {
        self.report.lock().objects += objects.len() as u64;
        objects.sort_by(|a, b| a.path.as_str().cmp(b.path.as_str()));
        let objects = &objects;
        let checks = stream::iter(0..objects.len()).map(|i| async move {
            let found = problem(self.check(target, objects[i], listed).await)?;
            Ok::<_, Failure>((i, found))
        });
        let mut checks = checks.buffered(LOOKS).boxed();
        let mut damaged = Vec::new();
        while let Some((i, found)) = checks.try_next().await? {
            self.advance(&target.span_of(&objects[i].path), found.is_some())
                .await;
            damaged.extend(found.map(|problem| (objects[i].clone(), problem)));
        }
        Ok(damaged)
    }

    async fn check(
        &self,
        target: &Target,
        object: &ObjectInfo,
        listed: &Listed,
    ) -> Result<(), StorageError> {
        if target.is_second {
            return self.read(target, object).await;
        }
        let found = match listed.get(&object.path) {
            Some(found) => found.clone(),
            None => target.store.head(&object.path).await?,
        };
        if self.may_skip(object, &found) {
            self.skipped.fetch_add(1, Relaxed);
        } else {
            self.read(target, object).await?;
            self.scrub
                .verified
                .lock()
                .insert(found.path, found.modified_ms);
        }
        Ok(())
    }

    async fn read(&self, target: &Target, object: &ObjectInfo) -> Result<(), StorageError> {
        let _turn = self.reads.acquire().await;
        target.store.verify_throttled(object, self).await
    }

    /// Whether a quick pass relies on an earlier one for this object.
    fn may_skip(&self, object: &ObjectInfo, found: &ListedObject) -> bool {
        let scrub = self.scrub;
        let verified_ms = scrub.verified.lock().get(&object.path).copied();
        let is_unchanged = match verified_ms {
            Some(ms) => found.modified_ms <= ms,
            None => !self.reads_new || found.modified_ms < scrub.clean_ms.load(Relaxed),
        };
        let spend = |left: u64| left.checked_sub(object.size.max(REQUEST_BYTES));
        self.request.only_live
            && is_unchanged
            && found.size == object.size
            && !self.known.has(object.path.as_str())
            && self.rereads.try_update(Relaxed, Relaxed, spend).is_err()
    }

    /// Repairs an object if that was asked for, and reports it. Returns whether its bytes are back.
    pub(super) async fn handle(
        &self,
        target: &Target,
        needed: &Needed,
        problem: &str,
    ) -> Result<bool, Failure> {
        let Needed { object, user, live } = needed;
        let mut problem = format!("{user}: {problem}");
        let mut repair = None;
        if self.request.repairs {
            match Box::pin(self.fetch(target, object)).await {
                Ok(source) => repair = Some(format!("copied from {source}")),
                Err(why) => problem += &format!("; {why}"),
            }
        }
        let is_back = repair.is_some();
        // The primary may have given up a part of the past before this site could copy it.
        if !is_back
            && live.is_empty()
            && !target.is_second
            && target.history.is_unreceived(&object.path).await?
        {
            return Ok(false);
        }
        if !is_back && live.is_empty() && was_left_out(&target.store, &object.path).await? {
            return Ok(false);
        }
        if !is_back && is_index(&object.path) {
            // A collection that is restored without this index builds its own.
            if live.is_empty()
                && !(target.is_second
                    && self
                        .first
                        .store
                        .verify_throttled(object, self)
                        .await
                        .is_ok())
            {
                return Ok(false);
            }
            if self.request.repairs
                && !live.is_empty()
                && self.rebuild_index(live, &object.path).await?
            {
                repair = Some("the index is rebuilt in the background".to_owned());
            }
        }
        let collections = live.iter().map(|shard| shard.collection.0).collect();
        let object = object.path.to_string();
        self.note(
            target,
            ScrubFinding {
                object,
                problem,
                collections,
                repair,
                in_second_bucket: false,
            },
        )
        .await;
        Ok(is_back)
    }

    /// Has a lost index rebuilt, by removing it from the manifests of `shards`. Returns false if
    /// this site may not change some of them: a standby site waits for its primary.
    async fn rebuild_index(&self, shards: &[ShardId], index: &ObjectPath) -> Result<bool, Failure> {
        let snapshot = self.scrub.catalog.snapshot();
        let mut is_done = true;
        for shard in shards {
            if snapshot.maintains_id(shard.collection) {
                self.remove_index(*shard, index).await?;
            } else {
                is_done = false;
            }
        }
        Ok(is_done)
    }

    /// Commits a manifest without an index file. The coordinator then builds what the segment lacks.
    pub(super) async fn remove_index(
        &self,
        shard: ShardId,
        index: &ObjectPath,
    ) -> Result<(), Failure> {
        let now = Timestamp::from_unix_ms(self.scrub.clock.unix_ms());
        let removing = self.scrub.manifests.update(shard, |current| {
            let current = current.filter(|it| it.paths().any(|path| path == index));
            let mut next = current.map(|it| it.next(now));
            for segment in next.iter_mut().flat_map(|it| &mut it.segments) {
                segment.indexes.retain(|entry| entry.object.path != *index);
            }
            Ok::<_, CommitError>(next)
        });
        removing.await?;
        self.scrub
            .coordinator
            .get()?
            .announce_segments(shard.collection);
        Ok(())
    }
}

/// Turns the result of a check into a description of the damage, or `None` if the object is intact.
/// An outage is an error.
fn problem(checked: Result<(), StorageError>) -> Result<Option<String>, Failure> {
    match checked {
        Ok(()) => Ok(None),
        Err(error) if error.code() == Code::Corrupt => Ok(Some(error.to_string())),
        Err(error) => Err(error.into()),
    }
}
