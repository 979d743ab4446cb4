//! Orders the writes of one process that have keys in common.
//!
//! Some writes look their keys up before they are logged. The answer stays true because such a write
//! waits for earlier writes of those keys, and later ones wait for it. Writes of other keys wait for
//! nothing.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use holdfast_types::{CollectionId, Failure, Pk};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::CpuPool;

/// Comparing one hash takes about as long as copying this many bytes.
const COMPARISON_BYTES: usize = 32;

/// The writes that are underway, in the order in which they began.
#[derive(Debug, Default)]
pub struct KeyTurns {
    writes: Mutex<BTreeMap<(CollectionId, u64), Arc<Underway>>>,
    next_number: AtomicU64,
}

/// The keys of a write.
#[derive(Debug)]
pub struct KeyHashes {
    /// The hashes, ascending. A collision only causes a needless wait.
    hashes: Vec<u64>,
    /// Whether the write looks its keys up. Two writes that don't need no order.
    looks_up: bool,
}

#[derive(Debug)]
struct Underway {
    keys: KeyHashes,
    /// Nothing is ever sent, so a wait for a change ends when the sender is gone.
    end: watch::Receiver<()>,
}

/// Makes later writes of the same keys wait for as long as it lives. It must live until the write is
/// applied or refused, even if the caller has gone.
#[derive(Debug)]
pub struct KeyTurn {
    all: Arc<KeyTurns>,
    id: (CollectionId, u64),
    _ends: watch::Sender<()>,
}

impl KeyHashes {
    /// The hashes of these stored keys. `looks_up` says whether the write reads their rows first.
    pub fn of<'k>(keys: impl IntoIterator<Item = &'k Pk>, looks_up: bool) -> Self {
        let mut hashes = Vec::from_iter(keys.into_iter().map(Pk::stable_hash));
        hashes.sort_unstable();
        Self { hashes, looks_up }
    }

    fn shares_any(&self, other: &Self) -> bool {
        let (mut few, mut many) = (&*self.hashes, &*other.hashes);
        if few.len() > many.len() {
            std::mem::swap(&mut few, &mut many);
        }
        if few.len() < many.len() / 16 {
            return few.iter().any(|hash| many.binary_search(hash).is_ok());
        }
        let (mut i, mut j) = (0, 0);
        while let (Some(a), Some(b)) = (few.get(i), many.get(j)) {
            let order = a.cmp(b);
            if order == Ordering::Equal {
                return true;
            }
            i += usize::from(order == Ordering::Less);
            j += usize::from(order == Ordering::Greater);
        }
        false
    }
}

impl KeyTurns {
    /// Notes a write, and waits for the end of the earlier ones that it must follow.
    ///
    /// # Errors
    /// The process is exiting.
    pub async fn turn(
        self: &Arc<Self>,
        pool: &CpuPool,
        collection: CollectionId,
        keys: KeyHashes,
    ) -> Result<KeyTurn, Failure> {
        let (ends, end) = watch::channel(());
        let write = Arc::new(Underway { keys, end });
        let (id, mut earlier) = {
            let mut writes = self.writes.lock();
            let id = (collection, self.next_number.fetch_add(1, Relaxed));
            let earlier = writes.range((collection, 0)..id).map(|(_, it)| it);
            let earlier = earlier.filter(|it| it.keys.looks_up || write.keys.looks_up);
            let earlier = Vec::from_iter(earlier.cloned());
            writes.insert(id, Arc::clone(&write));
            (id, earlier)
        };
        let turn = KeyTurn {
            all: Arc::clone(self),
            id,
            _ends: ends,
        };
        if earlier.is_empty() {
            return Ok(turn);
        }
        let bytes = earlier.len() * write.keys.hashes.len() * COMPARISON_BYTES;
        let comparing = pool.run_sized(bytes as u64, move || {
            earlier.retain(|it| it.keys.shares_any(&write.keys));
            Vec::from_iter(earlier.iter().map(|it| it.end.clone()))
        });
        for mut end in comparing.await? {
            drop(end.changed().await);
        }
        Ok(turn)
    }
}

impl Drop for KeyTurn {
    fn drop(&mut self) {
        self.all.writes.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(keys: impl IntoIterator<Item = i64>) -> KeyHashes {
        KeyHashes::of(&Vec::from_iter(keys.into_iter().map(Pk::Int)), true)
    }

    #[test]
    fn one_shared_key_is_found_in_lists_of_any_lengths() {
        for length in [1, 2, 50, 1_000] {
            let many = hashes(0..1_000);
            assert!(many.shares_any(&hashes((999..).take(length))));
            assert!(hashes((999..).take(length)).shares_any(&many));
            assert!(!many.shares_any(&hashes((1_000..).take(length))));
        }
    }
}
