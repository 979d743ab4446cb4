//! Lists the store, and keeps only the objects about which a pass has to decide.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use holdfast_types::ShardId;

use super::{Collector, Now, marks::Marks, usage::Sizes};
use crate::{
    ObjectPath, StorageError, Store,
    gc::AgedObject,
    manifests::LoadError,
    paths::{FOLDERS, ObjectName},
    store::ListedObject,
};

/// Which objects a pass decides about.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope<'a> {
    /// The condemned objects, and as many other unneeded ones as the limit allows. Those take turns,
    /// so that objects that must never be deleted don't crowd out the rest.
    Limited,
    /// All unneeded objects, and these even if they are needed.
    AllAnd(&'a HashSet<ObjectPath>),
}

/// What a pass keeps of a listing.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The objects in the scope, all notes and proofs, and one for each shard that stands for the rest.
    pub(super) objects: Vec<AgedObject>,
    /// The number of all objects in the store.
    pub(super) count: usize,
    /// The size of all objects in the store.
    pub(super) bytes: u64,
}

/// Lists the folders of all shards concurrently.
pub(super) fn all_objects(store: &Store) -> BoxStream<'_, Result<ListedObject, StorageError>> {
    stream::select_all(FOLDERS.map(|folder| store.list(folder).boxed())).boxed()
}

impl Collector {
    /// Lists the objects with their ages. An object that is dated in the future still ages from
    /// when it appeared in listings.
    pub(super) async fn list(
        &mut self,
        now: Now,
        marks: &Marks,
        scope: Scope<'_>,
    ) -> Result<Listing, LoadError> {
        let room = self.candidates_max.saturating_sub(self.condemned.len());
        let turn = self.next_candidate..self.next_candidate + room;
        let mut candidates = 0;
        let mut listing = Listing::default();
        let mut sizes = Sizes::default();
        let mut young = HashMap::new();
        let mut released = HashSet::new();
        let mut left_out: BTreeMap<Option<ShardId>, ObjectPath> = BTreeMap::new();
        let mut listed = all_objects(self.manifests.store());
        while let Some(ListedObject {
            path,
            size,
            modified_ms,
        }) = listed.try_next().await?
        {
            listing.count += 1;
            listing.bytes += size;
            sizes.add(&path, size);
            released.extend(self.released.get(&path).cloned());
            let name = path.name();
            let is_in_scope = match scope {
                _ if matches!(
                    name,
                    ObjectName::Dropped { .. } | ObjectName::Ancestor { .. }
                ) =>
                {
                    true
                }
                Scope::AllAnd(more) => more.contains(&path) || !self.is_needed(&path, marks),
                Scope::Limited if self.is_needed(&path, marks) => false,
                Scope::Limited if self.condemned.contains_key(&path) => true,
                Scope::Limited => {
                    candidates += 1;
                    turn.contains(&(candidates - 1))
                }
            };
            if !is_in_scope {
                // The greatest path of a shard is that of its highest manifest. That one shows the
                // plan whether the pointer went back, and that the collection has objects left.
                let greatest = left_out.entry(name.shard()).or_insert_with(|| path.clone());
                if path > *greatest {
                    *greatest = path;
                }
                continue;
            }
            let mut age = Duration::from_millis(now.unix_ms.saturating_sub(modified_ms));
            if age <= self.policy.grace {
                let key = (path.clone(), modified_ms);
                // What is listed for the first time may have been written after `now`.
                let since = self.young.get(&key).map(|it| it.unwrap_or(now.monotonic));
                if let Some(since) = since {
                    age = age.max(now.monotonic.saturating_sub(since));
                }
                young.insert(key, since);
            }
            listing.objects.push(AgedObject { path, size, age });
        }
        // Without an age, these objects are never condemned.
        listing
            .objects
            .extend(left_out.into_values().map(|path| AgedObject {
                path,
                size: 0,
                age: Duration::ZERO,
            }));
        if matches!(scope, Scope::Limited) {
            self.next_candidate = if candidates > turn.end { turn.end } else { 0 };
        }
        self.young = young;
        self.released = released;
        self.sizes = Some(sizes);
        Ok(listing)
    }
}
