//! Reassembles the keys: the newest complete copy, and the changes after it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    Mirror, Mirrored, Position,
    codec::{self, KeyChange, Keys},
    history::is_compared,
    names::{Kind, Name},
};
use crate::{
    StorageError,
    timeline::{ServerId, check_server},
};

/// Objects with changes that are read concurrently.
pub(super) const READS: usize = 16;

/// What the objects of the newest timeline say.
pub(super) struct LastChanges {
    pub(super) position: Position,
    /// The revision of the complete copy.
    pub(super) copied: u64,
    /// The last change of each key, also of those that were deleted after the copy.
    pub(super) last: BTreeMap<String, KeyChange>,
    /// The last put of a [compared](is_compared) key, even if the key was deleted since.
    pub(super) last_put: Option<KeyChange>,
}

impl LastChanges {
    fn apply(&mut self, change: KeyChange) {
        let known = self.last_put.as_ref().map(|put| put.revision);
        if change.value.is_some() && is_compared(&change.key) && known < Some(change.revision) {
            self.last_put = Some(change.clone());
        }
        match self.last.get(&change.key) {
            Some(known) if known.revision > change.revision => {}
            _ => drop(self.last.insert(change.key.clone(), change)),
        }
    }
}

/// The last timeline with a complete copy. An abandoned bootstrap leaves a timeline without one.
pub(super) fn newest_timeline(names: &[Name]) -> Option<u64> {
    let complete = names.iter().filter(|name| name.kind == Kind::Complete);
    complete.map(|name| name.timeline).max()
}

impl Mirror {
    /// All keys with every change that was acknowledged; `None` if no copy is complete.
    ///
    /// # Errors
    /// The object store is unreachable, or an object is damaged and no other has what is in it.
    pub async fn read(&self) -> Result<Option<Mirrored>, StorageError> {
        let Some(LastChanges { position, last, .. }) = self.last_changes().await? else {
            return Ok(None);
        };
        let keys = last
            .into_values()
            .filter_map(|change| Some((change.key, change.value?)));
        Ok(Some(Mirrored {
            position,
            keys: keys.collect(),
        }))
    }

    pub(super) async fn last_changes(&self) -> Result<Option<LastChanges>, StorageError> {
        let Some((base, changes)) = self.read_objects().await? else {
            return Ok(None);
        };
        let mut all = LastChanges {
            position: base.position,
            copied: base.position.revision,
            last: BTreeMap::new(),
            last_put: None,
        };
        for change in base.keys.into_iter().chain(changes) {
            all.position.revision = all.position.revision.max(change.revision);
            all.apply(change);
        }
        Ok(Some(all))
    }

    /// The newest complete copy that can be read, and the changes after it.
    pub(super) async fn read_objects(
        &self,
    ) -> Result<Option<(Keys, Vec<KeyChange>)>, StorageError> {
        let names = self.names().await?;
        let Some(timeline) = newest_timeline(&names) else {
            return Ok(None);
        };
        let names: Vec<Name> = names
            .into_iter()
            .filter(|name| name.timeline == timeline)
            .collect();
        let mut complete: Vec<&Name> = names
            .iter()
            .filter(|name| name.kind == Kind::Complete)
            .collect();
        complete.sort_by_key(|name| std::cmp::Reverse(name.revision));
        let mut refused = None;
        for copy in complete {
            match self.load(copy, None).await {
                Ok(base) => {
                    let changes = self.changes_after(&base, &names).await?;
                    return Ok(Some((base, changes)));
                }
                Err(damaged @ StorageError::Damaged { .. }) => {
                    tracing::warn!(error = %damaged, "a full copy of the catalog is damaged: the one before it is used, with the changes since");
                    refused.get_or_insert(damaged);
                }
                Err(other) => return Err(other),
            }
        }
        refused.map_or(Ok(None), Err)
    }

    /// Refuses a timeline whose complete copies come from different servers. Nothing tells which of
    /// them the other objects of the store belong to.
    pub(super) async fn check_one_server(&self, timeline: u64) -> Result<(), StorageError> {
        let mut names = self.names().await?;
        names.retain(|name| name.timeline == timeline && name.kind == Kind::Complete);
        let mut copies = BTreeMap::new();
        for name in names {
            match self.load(&name, None).await {
                Err(StorageError::Damaged { .. } | StorageError::NotFound { .. }) => {}
                copy => copies.extend(copy?.writer().map(|server| (server, name.to_string()))),
            }
        }
        let mut names = copies.into_values();
        let (Some(one), Some(other)) = (names.next(), names.next()) else {
            return Ok(());
        };
        let problem = format!(
            "it was written by another server than {other}: move the objects that were copied here from another store away"
        );
        Err(StorageError::damaged(&one, problem))
    }

    async fn changes_after(
        &self,
        copy: &Keys,
        names: &[Name],
    ) -> Result<Vec<KeyChange>, StorageError> {
        let copied = copy.position.revision;
        let server = copy.writer();
        let later = names
            .iter()
            .filter(|name| matches!(name.kind, Kind::Changes(_)) && name.revision > copied);
        let reads: Vec<_> = later.map(|name| self.load(name, server)).collect();
        let objects = stream::iter(reads).buffered(READS).try_collect().await;
        let objects: Vec<Keys> = objects.map_err(|error| match error {
            StorageError::Damaged { path, problem } => {
                let remedy = "put it back from another copy, or delete it to give up the schema changes in it";
                StorageError::damaged(&path, format!("{problem}; {remedy}"))
            }
            other => other,
        })?;
        // The copy has everything up to its revision: including deletes.
        let changes = objects.into_iter().flat_map(|object| object.keys);
        Ok(changes.filter(|change| change.revision > copied).collect())
    }

    /// Returns the names of all objects with changes, for [`Self::values_since`].
    pub(crate) async fn list_changes(&self) -> Result<BTreeSet<String>, StorageError> {
        let mut names = self.names().await?;
        names.retain(|name| matches!(name.kind, Kind::Changes(_)));
        Ok(names.iter().map(Name::to_string).collect())
    }

    /// Returns each value that `key` is given by an object that is in the listing `now`, and not in
    /// `earlier`. A damaged or deleted object gives none.
    pub(crate) async fn values_since(
        &self,
        key: &str,
        earlier: &BTreeSet<String>,
        now: &BTreeSet<String>,
    ) -> Result<Vec<Bytes>, StorageError> {
        let new = Vec::from_iter(now.difference(earlier).filter_map(|it| Name::parse(it)));
        let reads: Vec<_> = new.iter().map(|name| self.load(name, None)).collect();
        let mut objects = stream::iter(reads).buffered(READS);
        let mut values = Vec::new();
        while let Some(object) = objects.next().await {
            let changes = match object {
                Err(StorageError::Damaged { .. } | StorageError::NotFound { .. }) => continue,
                object => object?.keys.into_iter(),
            };
            values.extend(changes.filter(|it| it.key == key).filter_map(|it| it.value));
        }
        Ok(values)
    }

    /// Reads an object. One that was written by another server than `server` counts as damaged.
    pub(super) async fn load(
        &self,
        name: &Name,
        server: Option<ServerId>,
    ) -> Result<Keys, StorageError> {
        let path = name.to_string();
        let bytes = self.store.get_named(&path).await?;
        let keys =
            codec::decode(&bytes).map_err(|problem| StorageError::damaged(&path, problem))?;
        check_server(server, keys.writer())
            .map_err(|problem| StorageError::damaged(&path, problem))?;
        let named = Position {
            timeline: name.timeline,
            revision: name.revision,
        };
        if keys.position != named || keys.is_complete != (name.kind == Kind::Complete) {
            let problem = "it was written under another name";
            return Err(StorageError::damaged(&path, problem));
        }
        Ok(keys)
    }
}
