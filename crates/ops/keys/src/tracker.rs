//! Runs one task per keyring that unwraps it periodically, so that a key service that hangs delays
//! no other database.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use holdfast_crypto::{DataKey, KeyId, KeyringId};
use holdfast_meta::{Catalog, CatalogSnapshot, keyring::Keyring};
use holdfast_runtime::{Clock, Shutdown};
use metrics::gauge;
use parking_lot::{Mutex, RwLock};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use crate::{Options, root_keys::RootKeys, state::KeyringState};

/// How long the keyring of a backup or of a dropped database is tracked. It is unwrapped again when
/// it is needed after that.
const UNOWNED_LIFETIME: Duration = Duration::from_secs(3600);

/// Identifies a tracked keyring: the catalog's (`None`), or a copy with further keys (`Some`). The
/// catalog's sorts before its copies.
type EntryId = (KeyringId, Option<Arc<Keyring>>);

#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) state: watch::Sender<KeyringState>,
    /// Starts the next attempt at once.
    pub(crate) retry: Notify,
}

/// The keyrings that a process uses.
pub(crate) struct Tracker {
    pub(crate) options: Options,
    pub(crate) root_keys: RootKeys,
    pub(crate) clock: Arc<dyn Clock>,
    /// A weak reference, because the catalog and its store both refer to this tracker.
    pub(crate) catalog: Weak<Catalog>,
    pub(crate) shutdown: Shutdown,
    pub(crate) entries: RwLock<BTreeMap<EntryId, Arc<Entry>>>,
    /// Keys that were asked for, and that no known keyring has.
    pub(crate) missing: Mutex<BTreeSet<KeyId>>,
    pub(crate) locked: watch::Sender<BTreeSet<KeyringId>>,
    /// Whether `locked` has entries. Lets calls skip its lock in the usual case.
    pub(crate) has_locked: AtomicBool,
}

impl Tracker {
    pub(crate) fn snapshot(&self) -> Option<Arc<CatalogSnapshot>> {
        self.catalog.upgrade().map(|catalog| catalog.snapshot())
    }

    /// Whether a keyring is that of a database which has not been dropped.
    pub(crate) fn has_database(&self, id: KeyringId) -> bool {
        self.snapshot().is_some_and(|snapshot| {
            snapshot
                .keyrings()
                .get(id)
                .is_some_and(|keyring| snapshot.database_by_id(keyring.database).is_some())
        })
    }

    pub(crate) fn cached_key(&self, id: KeyId) -> Option<DataKey> {
        let entries = self.entries.read();
        let from = entries.range((id.keyring, None)..);
        for ((_, copy), entry) in from.take_while(|(it, _)| it.0 == id.keyring) {
            let state = entry.state.borrow();
            // A backup with an older root key does not undo a revocation.
            if copy.is_none() && state.is_locked() && self.has_database(id.keyring) {
                return None;
            }
            if let Some(key) = state.key(id) {
                return Some(key);
            }
        }
        None
    }

    /// Tracks a keyring from now on.
    pub(crate) fn track(self: &Arc<Self>, keyring: &Arc<Keyring>, is_copy: bool) -> Arc<Entry> {
        let id = (keyring.id, is_copy.then(|| Arc::clone(keyring)));
        let mut entries = self.entries.write();
        let entry = entries.entry(id.clone()).or_insert_with(|| {
            let entry = Arc::<Entry>::default();
            let checking = Arc::clone(self).check(id, Arc::clone(keyring), Arc::clone(&entry));
            let stop = self.shutdown.token();
            drop(
                self.shutdown
                    .spawn(stop.run_until_cancelled_owned(checking)),
            );
            entry
        });
        if entry
            .state
            .borrow()
            .tried
            .as_ref()
            .is_some_and(|it| it != keyring)
        {
            entry.retry.notify_one();
        }
        Arc::clone(entry)
    }

    /// Tracks the keyrings of all databases.
    pub(crate) fn track_databases(self: &Arc<Self>, snapshot: &CatalogSnapshot) {
        for keyring in snapshot
            .databases()
            .filter_map(|it| snapshot.keyrings().of(it.id))
        {
            self.track(keyring, false);
        }
        self.missing.lock().clear();
        self.publish();
    }

    /// The catalog's value of a tracked keyring, and the name of its database if that exists.
    fn look_up(&self, id: &EntryId, known: &Arc<Keyring>) -> (Arc<Keyring>, Option<String>) {
        let found = self
            .snapshot()
            .filter(|_| id.1.is_none())
            .and_then(|snapshot| {
                let stored = snapshot
                    .keyrings()
                    .of(known.database)
                    .filter(|it| it.id == id.0)?;
                let database = snapshot.database_by_id(known.database);
                Some((Arc::clone(stored), database.map(|it| it.name.clone())))
            });
        found.unwrap_or_else(|| (Arc::clone(known), None))
    }

    async fn check(self: Arc<Self>, id: EntryId, mut keyring: Arc<Keyring>, entry: Arc<Entry>) {
        let mut owned_at = self.clock.monotonic();
        let mut published = None;
        loop {
            let database;
            (keyring, database) = self.look_up(&id, &keyring);
            entry
                .state
                .send_modify(|state| state.add_new_keys(&keyring));
            let worked = entry
                .state
                .borrow()
                .unwrapped
                .as_ref()
                .map(|it| it.root_key.clone());
            let result = self.root_keys.open(&keyring, worked.as_deref()).await;
            // The root key that has failed may have been replaced meanwhile.
            if self.look_up(&id, &keyring).0 != keyring {
                continue;
            }
            let now = self.clock.monotonic();
            let grace = self.options.outage_grace;
            let mut summary = None;
            entry.state.send_modify(|state| {
                let before = (state.is_locked(), state.error.is_some());
                state.observe(Arc::clone(&keyring), result, now, grace);
                if let Some(database) = &database {
                    log_change(database, before, state);
                }
                summary = Some((state.key_count(), state.error.is_some(), database.is_some()));
            });
            if database.is_some() {
                owned_at = now;
            } else if now.saturating_sub(owned_at) > UNOWNED_LIFETIME {
                self.entries.write().remove(&id);
                return self.publish();
            }
            if std::mem::replace(&mut published, summary) != summary {
                self.publish();
            }
            let pause = entry.state.borrow().pause(self.options.check_interval);
            timeout(pause, entry.retry.notified())
                .await
                .unwrap_or_default();
        }
    }

    /// Tells the roles and the metrics which keyrings are locked.
    pub(crate) fn publish(&self) {
        let Some(snapshot) = self.snapshot() else {
            return;
        };
        let owned = snapshot
            .databases()
            .filter_map(|it| snapshot.keyrings().of(it.id));
        let owned: BTreeSet<KeyringId> = owned.map(|keyring| keyring.id).collect();
        // The lock is held to the end, so that an older set never replaces a newer one.
        let missing = self.missing.lock();
        let mut locked: BTreeSet<KeyringId> = missing.iter().map(|key| key.keyring).collect();
        let mut decided = BTreeSet::new();
        let mut failing = 0;
        for ((id, copy), entry) in &*self.entries.read() {
            let state = entry.state.borrow();
            if decided.contains(id) {
                continue;
            }
            if state.is_locked() {
                locked.insert(*id);
            } else {
                locked.remove(id);
                failing += u32::from(state.error.is_some() && owned.contains(id));
            }
            if (copy.is_none() && owned.contains(id)) || !state.is_locked() {
                decided.insert(*id);
            }
        }
        gauge!("holdfast_databases_locked").set(locked.intersection(&owned).count() as f64);
        gauge!("holdfast_databases_key_unreachable").set(failing);
        self.has_locked.store(!locked.is_empty(), Ordering::Release);
        self.locked.send_replace(locked);
    }
}

/// Logs a change of a keyring's state. `before` says whether it was locked, and whether it had an
/// error.
fn log_change(database: &str, before: (bool, bool), state: &KeyringState) {
    match &state.error {
        _ if before == (state.is_locked(), state.error.is_some()) => {}
        None => tracing::info!(
            database,
            "the root key works again, and the database is unlocked"
        ),
        Some(problem) if state.is_locked() => tracing::error!(
            database, %problem, "the database is locked; nothing is lost, and it unlocks when its root key is back"
        ),
        Some(problem) => tracing::warn!(
            database, %problem, "the keyring can't be unwrapped; the database will be locked if that lasts"
        ),
    }
}
