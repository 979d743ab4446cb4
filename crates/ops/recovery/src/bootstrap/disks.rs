//! The disks of log-nodes that a cluster depends on: recorded in the object store while it runs,
//! and compared with those that answer when its metadata are bootstrapped.
//!
//! Whatever was acknowledged is on a quorum of disks. So nothing is missing if it is known which disks
//! there are, and fewer than a quorum of them do not answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{MetaStore, Range};
use holdfast_meta_etcd::EtcdStore;
use holdfast_runtime::Shutdown;
use holdfast_storage::{Mirror, mirror::Position};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    Copies, StorageId,
    meta::{
        LOST_DISK_PREFIX, LostDisk, NODE_PREFIX, NodeRegistration, RETIRED_PREFIX,
        SegmentDescriptor,
    },
    place::CopyRule,
};

use super::{DiskReport, logs::Uploaded};

/// Prefix of all keys of the logs.
const LOGS: &str = "wal/";
/// Key prefix for disks that hold a log segment which is not uploaded yet. These keys exist only in
/// the object store's list of disks. Each has the disk's id, then the name of its node.
const NEEDED: &str = "needed/";
/// Pause before a failed write of the list of disks is retried.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of changes that are handled at once.
const CHANGES_MAX: usize = 1_024;

/// Keeps the object store's list of log-node disks (the "note") up to date, until `term` ends.
pub(crate) async fn keep_noted(etcd: Arc<EtcdStore>, mirror: Mirror, term: Shutdown) {
    loop {
        let ended = tokio::select! {
            () = term.triggered() => return,
            ended = note_changes(&etcd, &mirror) => ended,
        };
        if let Err(error) = ended {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "the disks of the log-nodes can't be noted in the object store: trying again"
            );
        }
        if term.triggered_within(RETRY_EVERY).await {
            return;
        }
    }
}

async fn note_changes(etcd: &EtcdStore, mirror: &Mirror) -> anyhow::Result<()> {
    let mut listed = etcd.range(LOGS).await?;
    let changes = etcd.watch(LOGS, listed.revision).await?;
    let mut changes = changes.ready_chunks(CHANGES_MAX);
    let mut noted = None;
    loop {
        let keys = note(&listed);
        // Registrations change all the time. Only their disk ids matter.
        let disks = keys.iter().map(|(key, value)| {
            let node = NodeRegistration::decode(key, value);
            (key.clone(), node.ok().map(|node| node.storage))
        });
        let disks = Some(disks.collect::<Vec<_>>());
        if noted != disks {
            let timeline = etcd.timeline();
            let revision = listed.revision;
            mirror
                .write_disks(Position { timeline, revision }, keys)
                .await?;
            noted = disks;
        }
        let Some(changed) = changes.next().await else {
            return Ok(());
        };
        changed
            .into_iter()
            .try_for_each(|change| change.map(drop))?;
        listed = etcd.range(LOGS).await?;
    }
}

/// Derives the entries of the object store's list of disks from the logs' metadata keys.
fn note(logs: &Range) -> Vec<(String, Bytes)> {
    let mut keys = BTreeMap::new();
    for item in &logs.items {
        let prefixes = [NODE_PREFIX, RETIRED_PREFIX, LOST_DISK_PREFIX];
        if prefixes.iter().any(|prefix| item.key.starts_with(prefix)) {
            keys.insert(item.key.clone(), item.value.clone());
        } else if item.key.contains("/seg/")
            && let Ok(segment) = SegmentDescriptor::decode(&item.key, &item.value)
            && !segment.is_settled()
        {
            for holder in segment.copies.holders {
                let value = [&holder.storage.0[..], holder.node.as_bytes()].concat();
                keys.insert(format!("{NEEDED}{}", holder.storage), value.into());
            }
        }
    }
    keys.into_iter().collect()
}

/// What the object store says about the disks.
#[derive(Debug, Default)]
pub(super) struct KnownDisks {
    /// Whether the object store has a list of disks. Earlier releases only mirrored registrations,
    /// which may be minutes old.
    is_noted: bool,
    registered: BTreeMap<StorageId, NodeRegistration>,
    needed: BTreeMap<StorageId, Arc<str>>,
    retired: BTreeSet<StorageId>,
    given_up: BTreeSet<StorageId>,
    /// The keys about disks that are retired or given up. The new metadata have them too.
    pub(super) kept: Vec<(String, Bytes)>,
}

/// The disks that answer, compared with those that are known.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DiskInventory {
    /// The disks that the cluster depends on and that do not answer.
    pub(super) missing: BTreeMap<StorageId, Arc<str>>,
    /// The names of the log-nodes that may still report one of the missing disks.
    pub(super) awaited: BTreeSet<Arc<str>>,
    /// Retired disks for which the next owner of a log would wait.
    pub(super) obsolete: BTreeSet<StorageId>,
    /// Whether everything that was acknowledged is on the disks that answer, or in the object store.
    pub(super) suffices: bool,
}

impl KnownDisks {
    /// Collects the known disks from the registrations in the last complete catalog mirror, and
    /// from the stored list of disks (`note`).
    pub(super) fn new(
        copied: &[(String, Bytes)],
        note: Option<&[(String, Bytes)]>,
    ) -> anyhow::Result<Self> {
        let mut known = Self {
            is_noted: note.is_some(),
            ..Self::default()
        };
        for (key, value) in copied.iter().chain(note.unwrap_or_default()) {
            if key.starts_with(NODE_PREFIX) {
                let node = NodeRegistration::decode(key, value)?;
                known.registered.insert(node.storage, node);
            } else if key.starts_with(RETIRED_PREFIX) {
                let node = NodeRegistration::decode(key, value)?;
                known.retired.insert(node.storage);
                known.kept.push((key.clone(), value.clone()));
            } else if key.starts_with(LOST_DISK_PREFIX) {
                let lost = LostDisk::decode(key, value)?;
                known.given_up.insert(lost.storage);
                known.kept.push((key.clone(), value.clone()));
            } else if let Some((storage, name)) = value.split_first_chunk() {
                let name = String::from_utf8_lossy(name);
                known.needed.insert(StorageId(*storage), name.into());
            }
        }
        Ok(known)
    }

    /// Whether this disk must not be used any more.
    pub(super) fn is_given_up(&self, storage: StorageId) -> bool {
        self.given_up.contains(&storage)
    }

    fn has_left(&self, storage: &StorageId) -> bool {
        self.retired.contains(storage) || self.given_up.contains(storage)
    }

    /// Compares the disks that have answered with those that are known.
    pub(super) fn inventory(
        &self,
        disks: &[DiskReport],
        uploaded: &Uploaded,
        rule: CopyRule,
    ) -> DiskInventory {
        let answers = |storage: &StorageId| disks.iter().any(|disk| disk.storage() == *storage);
        let used = || disks.iter().filter(|disk| !disk.image.logs.is_empty());
        let mut counted: BTreeMap<StorageId, Arc<str>> = BTreeMap::new();
        for (storage, node) in &self.registered {
            let is_replaced = !self.is_noted && used().any(|disk| *disk.name() == node.node);
            if !self.has_left(storage) && !is_replaced {
                counted.insert(*storage, Arc::clone(&node.node));
            }
        }
        let needed = self
            .needed
            .iter()
            .filter(|(disk, _)| !self.is_given_up(**disk));
        counted.extend(needed.map(|(storage, name)| (*storage, Arc::clone(name))));
        counted.extend(used().map(|disk| (disk.storage(), Arc::clone(disk.name()))));
        let mut obsolete = BTreeSet::new();
        for copies in open_segments(disks, uploaded) {
            let holders = copies.holders.iter().enumerate();
            let silent = holders.filter(|(_, holder)| !answers(&holder.storage));
            let has_unknown_end = copies.suffice(silent.clone().map(|(index, _)| index));
            for (_, holder) in silent {
                let storage = holder.storage;
                if !self.retired.contains(&storage) || self.needed.contains_key(&storage) {
                    counted.insert(storage, Arc::clone(&holder.node));
                } else if has_unknown_end {
                    obsolete.insert(storage);
                }
            }
        }
        // A cluster has at least as many disks as a segment has copies, whether they are known or not.
        let unknown = rule.copies.saturating_sub(counted.len());
        let mut missing = counted;
        missing.retain(|storage, _| !answers(storage));
        let is_old_copy = |disk: &&DiskReport| {
            let known = self.registered.get(&disk.storage());
            known.is_some_and(|known| known.generation > disk.node.generation)
        };
        let lacking = missing.len() + unknown + disks.iter().filter(is_old_copy).count();
        let awaited = missing.iter().filter(|(storage, name)| {
            !self.has_left(storage) && disks.iter().all(|disk| disk.name() != *name)
        });
        DiskInventory {
            awaited: awaited.map(|(_, name)| Arc::clone(name)).collect(),
            missing,
            obsolete,
            suffices: disks.len() >= rule.quorum && lacking < rule.quorum,
        }
    }
}

/// The holders of the last segment of each log, unless its end is on record.
fn open_segments<'d>(disks: &'d [DiskReport], uploaded: &Uploaded) -> Vec<&'d Copies> {
    let logs = disks.iter().flat_map(|disk| disk.image.logs.keys());
    let logs: BTreeSet<&ChannelId> = logs.collect();
    let open = logs.into_iter().filter_map(|log| {
        let images = disks.iter().filter_map(|disk| disk.image.logs.get(log));
        let mut segments = images.flat_map(|image| &image.segments);
        let all = segments.clone();
        let (last, held) = all.max_by_key(|(segment, held)| (held.certain, **segment))?;
        let mut stored = uploaded.get(log).into_iter().flatten();
        let has_end = segments.any(|(segment, held)| segment == last && held.end.is_some())
            || stored.any(|(segment, stored)| segment == last || stored.last > held.certain);
        (!has_end).then_some(&held.copies)
    });
    open.collect()
}

#[cfg(test)]
mod tests {
    use holdfast_meta::Versioned;
    use holdfast_types::{Epoch, LogSegment, Lsn};
    use holdfast_wal_protocol::{
        LogImage, NodeImage, SegmentImage,
        meta::{SegmentState, node_key, retired_key, segment_key},
        testing::{copies, nodes, segment},
    };

    use super::*;

    const LOG: ChannelId = ChannelId(0);

    /// Takes an inventory of disks, each written as a digit. `noted` has the registered disks, the
    /// retired ones, and the holders of the open segment. Of the `answering` disks, those in
    /// `holders` have that segment.
    fn check(noted: Option<[&str; 3]>, holders: &str, answering: &str) -> (bool, usize) {
        let all = nodes(&["a", "b", "c", "a", "b", "c"]);
        let pick = |digits: &str| -> Vec<NodeRegistration> {
            let indexes = digits.bytes().map(|digit| usize::from(digit - b'0'));
            indexes.map(|index| all[index].clone()).collect()
        };
        let note = noted.map(|[registered, retired, needed]| {
            let mut keys = Vec::new();
            for node in pick(registered) {
                let key = node_key(&node.node);
                keys.push((node.encode(&key), key));
            }
            for node in pick(retired) {
                let key = retired_key(node.storage);
                keys.push((node.encode(&key), key));
            }
            let key = segment_key(LOG, LogSegment(1));
            let open = segment(1, SegmentState::Open, copies(&pick(needed)));
            keys.push((open.encode(&key), key));
            let items = keys.into_iter().map(|(value, key)| Versioned {
                key,
                value,
                mod_revision: 1,
            });
            note(&Range {
                items: items.collect(),
                revision: 1,
            })
        });
        let reports = pick(answering).into_iter().map(|node| {
            let mut image = NodeImage::default();
            if pick(holders).contains(&node) {
                let held = SegmentImage {
                    epoch: Epoch(1),
                    first: Lsn(1),
                    certain: Lsn(5),
                    possible: Lsn(5),
                    committed: Lsn(5),
                    end: None,
                    copies: copies(&pick(holders)),
                };
                let log = LogImage {
                    segments: BTreeMap::from([(LogSegment(1), held)]),
                    ..LogImage::default()
                };
                image.logs.insert(LOG, log);
            }
            DiskReport {
                node,
                image,
                last_ts: BTreeMap::new(),
            }
        });
        let reports: Vec<DiskReport> = reports.collect();
        let known = KnownDisks::new(&[], note.as_deref()).unwrap();
        let found = known.inventory(&reports, &Uploaded::new(), CopyRule::default());
        (found.suffices, found.awaited.len())
    }

    #[test]
    fn disks_suffice_only_if_it_is_known_that_few_are_missing() {
        let three = Some(["012", "", "012"]);
        assert_eq!(check(three, "012", "012"), (true, 0));
        assert_eq!(check(three, "012", "01"), (true, 1));
        assert_eq!(check(three, "012", "034"), (false, 2));
        // Without a note, the disks themselves say who else has their segments.
        assert_eq!(check(None, "012", "01"), (true, 1));
        assert_eq!(check(None, "012", "034"), (false, 2));
        // Empty disks prove nothing.
        assert_eq!(check(None, "012", "345"), (false, 0));
    }

    #[test]
    fn retired_disks_count_only_while_a_segment_needs_them() {
        assert_eq!(check(Some(["234", "01", "234"]), "234", "234"), (true, 0));
        assert_eq!(check(Some(["234", "01", "123"]), "123", "234"), (true, 0));
        // All disks were replaced at once.
        assert_eq!(check(Some(["345", "012", "012"]), "012", "345"), (false, 0));
    }
}
