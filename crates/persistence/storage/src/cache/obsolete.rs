//! Evicts the copies and blocks of objects that no shard lists, so that erased rows leave every node.
//!
//! Another process deletes the objects, perhaps while this one is down. So each cache compares itself
//! with the newest manifests. The files of a locked database count as not listed.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fs, io,
    sync::Arc,
    time::Duration,
};

use futures::StreamExt;
use holdfast_crypto::KeyringId;
use holdfast_types::{Code, Coded};

use super::{Cache, CopyState};
use crate::{Digest, Manifests, StorageError, manifests::LoadError, metrics, store::blocking};

/// The first pass comes this soon, in case the process is restarted more often than passes are due.
const FIRST_PASS: Duration = Duration::from_secs(5);

/// The pause after a database was locked. It doubles with each pass, while its readers finish.
const PASS_AFTER_LOCK: Duration = Duration::from_millis(250);

/// Maps a manifest's hash to the hashes and keyrings of the objects that it names.
type Listed = HashMap<Digest, Vec<(Digest, Option<KeyringId>)>>;

/// Evicts what is obsolete once per `period`. Returns only if the store has no cache.
pub async fn evict_obsolete_copies(manifests: Arc<Manifests>, period: Duration) {
    let Some(cache) = manifests.store().cache() else {
        return;
    };
    let mut listed = Listed::new();
    let has_old_copies = !cache.unmapped().is_empty();
    let mut pause = if has_old_copies {
        period.min(FIRST_PASS)
    } else {
        period
    };
    let mut changes = manifests.store().keys().locked();
    let mut locked = BTreeSet::new();
    loop {
        let changed = async {
            changes
                .wait_for(|now| *now != locked)
                .await
                .map(|now| now.clone())
        };
        pause = match tokio::time::timeout(pause, changed).await {
            Ok(Ok(now)) => {
                locked = now;
                PASS_AFTER_LOCK
            }
            _ if locked.is_empty() => period,
            _ => period.min(pause.saturating_mul(2)),
        };
        if let Err(error) = cache.evict_obsolete(&manifests, &mut listed, &locked).await {
            tracing::warn!(%error, "obsolete files stay in the cache; it is tried again");
        }
    }
}

impl Cache {
    /// The objects that have blocks, or a copy that nobody uses.
    fn unmapped(&self) -> HashSet<Digest> {
        let mut objects = self.blocks.objects();
        let state = self.state.lock();
        let idle = state
            .copies
            .iter()
            .filter(|(_, copy)| copy.condition.is_idle());
        objects.extend(idle.map(|(digest, _)| *digest));
        objects
    }

    async fn evict_obsolete(
        &self,
        manifests: &Manifests,
        listed: &mut Listed,
        locked: &BTreeSet<KeyringId>,
    ) -> Result<(), LoadError> {
        // Collect the candidates before reading the pointers, so that files of later commits are
        // not among them.
        let mut obsolete = self.unmapped();
        if !obsolete.is_empty() {
            let mut known = std::mem::take(listed);
            let mut unread = Vec::new();
            for (shard, object) in manifests.pointers().await? {
                if let Some(digests) = known.remove(&object.blake3) {
                    listed.insert(object.blake3, digests);
                } else {
                    unread.push((shard, object));
                }
            }
            let mut reads = manifests.read_each(unread);
            while let Some((_, object, read)) = reads.next().await {
                let digests = match read {
                    // Another shard's damaged manifest must not keep the rows of a locked
                    // database in the cache.
                    Err(e) if e.code() == Code::Corrupt && !locked.is_empty() => continue,
                    manifest => manifest?
                        .objects()
                        .map(|it| (it.blake3, it.key().map(|key| key.keyring)))
                        .collect(),
                };
                listed.insert(object.blake3, digests);
            }
            for (digest, keyring) in listed.values().flatten() {
                if keyring.is_none_or(|keyring| !locked.contains(&keyring)) {
                    obsolete.remove(digest);
                }
            }
        }
        Ok(self.erase(obsolete).await?)
    }

    /// Removes the unused copies and blocks of these objects from the disk.
    pub(super) async fn erase(&self, objects: HashSet<Digest>) -> Result<(), StorageError> {
        let mut files = Vec::new();
        for digest in &objects {
            let mut state = self.state.lock();
            if let Some(copy) = state.copies.get(digest).filter(|it| it.condition.is_idle()) {
                files.push(self.file(digest, copy.serial));
                state.forget(digest);
            }
        }
        metrics::count_evictions(files.len());
        let blocks = Arc::clone(&self.blocks);
        blocking("evict", &"obsolete files", move || {
            for file in files {
                match fs::remove_file(file) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                    _ => {}
                }
            }
            blocks.erase(&objects)
        })
        .await
    }
}

impl CopyState {
    /// Whether the copy may be evicted.
    pub(super) fn is_idle(&self) -> bool {
        match self {
            Self::Partial => false,
            Self::Unverified => true,
            Self::Verified(mapped) => mapped.strong_count() == 0,
        }
    }
}
