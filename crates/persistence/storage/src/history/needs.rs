//! Which objects a store needs. Whoever deletes, verifies or measures objects asks [`Needs::of`].
//!
//! ```text
//!  windows ─► bases ─┬─► manifests ─► files, and notes about ancestors     Need::Named
//!      pointers ─────┤
//!                    └─► where replays begin ─► files of later imports     Need::Replayed
//!  pins ─────────────────────────────► any object                          Need::Named
//! ```
//!
//! [`Needs`] has no I/O and no clock. It takes one base and one manifest at a time, and remembers no
//! name of a file. The module `read` feeds it from a store.

mod read;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
};

use holdfast_types::{ChannelId, CollectionId, Lsn, ShardId, Timestamp};

use super::{Base, Entry, Kind};
use crate::{Manifest, ObjectInfo, ObjectPath, imported, paths};

/// Why a store needs an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing needs the object.
    Unneeded,
    /// A pin, a base or a manifest names the object.
    Named,
    /// The object is a file of an import whose record a replay reads.
    Replayed,
    /// The object is a file of an import, and it is unknown where its shard's replay begins. It must
    /// not be deleted, but its absence proves no damage.
    Uncertain,
}

/// The timestamp of the first base that each collection needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstBases {
    /// The collections with a first base of their own.
    pub own: HashMap<CollectionId, Timestamp>,
    /// The first base of all other collections, or `None` if they need no history.
    pub others: Option<Timestamp>,
}

impl FirstBases {
    /// Lets every collection need the bases from `first` on.
    #[must_use]
    pub fn of_all(first: Timestamp) -> Self {
        Self {
            own: HashMap::new(),
            others: Some(first),
        }
    }

    fn of(&self, id: CollectionId) -> Option<Timestamp> {
        self.own.get(&id).copied().or(self.others)
    }
}

/// A hash of an object's path. Fingerprints only ever keep objects, so a collision can't delete one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) fn of(path: &ObjectPath) -> Self {
        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// A manifest that a base names.
#[derive(Debug)]
struct BaseManifest {
    object: ObjectInfo,
    last_base: Timestamp,
    /// The log position that the manifest covers, once it was read.
    covers: Option<Lsn>,
}

/// Where the earliest replay of a shard begins.
#[derive(Debug)]
enum Start {
    After(Lsn),
    AtManifest(ObjectPath),
}

/// The objects and records that some pins, bases and manifests need.
#[derive(Debug, Default)]
pub struct Needs {
    firsts: FirstBases,
    named: HashSet<Fingerprint>,
    /// The manifests of bases go by their paths, because a collision would leave one unread.
    manifests: BTreeMap<ObjectPath, BaseManifest>,
    starts: HashMap<ShardId, Start>,
    /// The checkpoints of each base that was added.
    checkpoints: BTreeMap<Entry, BTreeMap<ChannelId, Lsn>>,
    /// The objects that bases lead to, each with its size, the last such base, and the collection
    /// whose manifest names it.
    pub(crate) sizes: Vec<(Fingerprint, u64, Timestamp, CollectionId)>,
}

impl Needs {
    /// Says whether the store needs an object, and why.
    #[must_use]
    pub fn of(&self, path: &ObjectPath) -> Need {
        if self.named.contains(&Fingerprint::of(path)) {
            Need::Named
        } else {
            self.of_import(path)
        }
    }

    /// Whether a replay certainly reads an imported file, even if a manifest names it too.
    #[must_use]
    pub fn replays(&self, path: &ObjectPath) -> bool {
        self.of_import(path) == Need::Replayed
    }

    fn of_import(&self, path: &ObjectPath) -> Need {
        let Some((shard, written_after)) = imported::written_after(path) else {
            return Need::Unneeded;
        };
        let start = match (self.starts.get(&shard), self.firsts.of(shard.collection)) {
            (Some(Start::After(lsn)), _) => Some(*lsn),
            (Some(Start::AtManifest(path)), _) => self.manifests[path].covers,
            // A shard that has no manifest in its first base is replayed from its first record. If
            // that base could not be read, it is unknown whether the shard has one.
            (None, Some(first)) => self.has_base(shard.collection, first).then_some(Lsn(0)),
            // No replay reads a shard that has neither a pointer nor a window.
            (None, None) => return Need::Unneeded,
        };
        match start {
            // The record of an import comes after `written_after`, so a replay that begins there or
            // earlier reads it. A manifest that covers a later position has the record already, and
            // names the files that are still in use.
            Some(start) if start <= written_after => Need::Replayed,
            Some(_) => Need::Unneeded,
            // Deleting the file could break a replay once its base or manifest is readable again.
            None => Need::Uncertain,
        }
    }

    /// Whether an object must not be deleted.
    #[must_use]
    pub fn keeps(&self, path: &ObjectPath) -> bool {
        self.of(path) != Need::Unneeded
    }

    /// The needed manifests of the bases, including those that could not be read.
    pub fn manifests(&self) -> impl Iterator<Item = &ObjectInfo> {
        self.manifests.values().map(|it| &it.object)
    }

    /// The position after which a base needs the records of a channel. It is zero if the base could
    /// not be read.
    #[must_use]
    pub fn records_after(&self, base: Entry, channel: ChannelId) -> Lsn {
        let found = self.checkpoints.get(&base).and_then(|it| it.get(&channel));
        found.copied().unwrap_or_default()
    }

    /// Adds one object, whatever names it.
    pub fn pin(&mut self, path: &ObjectPath) {
        self.named.insert(Fingerprint::of(path));
    }

    /// Adds a manifest, and all that it names.
    pub(crate) fn add_manifest(&mut self, path: &ObjectPath, manifest: &Manifest) {
        let mut last_base = None;
        if let Some(known) = self.manifests.get_mut(path) {
            known.covers = Some(manifest.covers_lsn);
            last_base = Some(known.last_base);
        }
        self.pin(path);
        for object in manifest.objects() {
            self.add_object(object, last_base, manifest.shard.collection);
        }
        // If this manifest becomes unreadable, only these notes keep the ancestors' files from
        // being deleted.
        for ancestor in manifest.ancestors() {
            self.pin(&paths::ancestor(manifest.shard, ancestor));
        }
    }

    /// Adds the imports of a shard whose records come after `start`.
    pub(crate) fn replay_after(&mut self, shard: ShardId, start: Lsn) {
        self.starts.insert(shard, Start::After(start));
    }

    /// Adds what the present of another shard needs. `other` must have no bases.
    pub(crate) fn merge(&mut self, other: Self) {
        debug_assert!(other.manifests.is_empty());
        self.named.extend(other.named);
        self.starts.extend(other.starts);
    }

    fn new(firsts: FirstBases) -> Self {
        Self {
            firsts,
            ..Self::default()
        }
    }

    /// Adds a base, and returns the manifests to pass to [`Self::add_manifest`] before the next one.
    /// Bases come in the order in which a replay prefers them: the newest first.
    fn add_base(&mut self, entry: Entry, base: &Base) -> Vec<(ShardId, ObjectInfo)> {
        self.checkpoints.insert(entry, base.checkpoints.clone());
        let mut unread = Vec::new();
        for (shard, object) in &base.manifests {
            let first = self.firsts.of(shard.collection);
            // A base stays while any collection needs it. It must not keep the files of collections
            // whose windows begin later, or that have none.
            if first.is_none_or(|first| entry.ts < first) {
                continue;
            }
            // The earliest replay begins at the first base. A later start would let imports go that
            // it reads. Of two bases with this timestamp, a replay uses the one that was added
            // first.
            if first == Some(entry.ts) {
                let start = Start::AtManifest(object.path.clone());
                self.starts.entry(*shard).or_insert(start);
            }
            // An idle shard has the same manifest in many bases. It is read once, and counts for
            // the newest of them.
            if !self.manifests.contains_key(&object.path) {
                let manifest = BaseManifest {
                    object: object.clone(),
                    last_base: entry.ts,
                    covers: None,
                };
                self.manifests.insert(object.path.clone(), manifest);
                self.add_object(object, Some(entry.ts), shard.collection);
                unread.push((*shard, object.clone()));
            }
        }
        unread
    }

    fn add_object(&mut self, object: &ObjectInfo, last_base: Option<Timestamp>, id: CollectionId) {
        let fingerprint = Fingerprint::of(&object.path);
        // Many manifests name the same file, whose size must count once.
        if self.named.insert(fingerprint) {
            self.sizes
                .extend(last_base.map(|ts| (fingerprint, object.size, ts, id)));
        }
    }

    fn has_base(&self, id: CollectionId, ts: Timestamp) -> bool {
        let has = |kind| self.checkpoints.contains_key(&Entry { ts, kind });
        has(Kind::Base(Some(id))) || has(Kind::Base(None))
    }
}
