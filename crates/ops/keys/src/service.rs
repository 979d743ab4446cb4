//! Gives the roles of a process their keys, and the catalog its keyrings.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use holdfast_crypto::{
    DataKey, KeyId, KeySource, KeyringId, Keys, Locked, Owner, SecretKey, WrappedKeyring,
};
use holdfast_meta::{
    Catalog, CatalogSnapshot, collection_not_found,
    keyring::{KeyManager, Keyring, KeyringHealth, RootKey},
};
use holdfast_runtime::{Clock, Shutdown};
use holdfast_types::{Code, DatabaseId, Failure};
use parking_lot::{Mutex, RwLock};
use tokio::time::timeout;

use crate::{
    Options,
    root_keys::{RootKeyError, RootKeys},
    state::KeyringState,
    tracker::{Entry, Tracker},
    wrapping::{Unwrapped, push_key},
};

/// How long the metadata store may take to say whether it has a keyring that the catalog lacks.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for an attempt to unwrap a keyring. Longer than an attempt can take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(25);
const UNTRIED: &str = "this process has not unwrapped its keyring";

/// The keys of one process.
pub struct KeyService {
    pub(crate) tracker: Arc<Tracker>,
    of_backups: Mutex<BTreeSet<Arc<Keyring>>>,
}

impl KeyService {
    /// Becomes the source of `keys` and the key manager of `catalog`. Keyrings are unwrapped when
    /// they are needed.
    ///
    /// # Errors
    /// The client of a key service can't be made.
    pub fn attach(
        options: &Options,
        keys: &Keys,
        catalog: &Arc<Catalog>,
        clock: Arc<dyn Clock>,
        shutdown: &Shutdown,
    ) -> Result<Arc<Self>, Failure> {
        let root_keys =
            RootKeys::new(options).map_err(|it| Failure::invalid(it).within("encryption"))?;
        let service = keys.attach(|locked| {
            let tracker = Arc::new(Tracker {
                options: options.clone(),
                root_keys,
                clock,
                catalog: Arc::downgrade(catalog),
                shutdown: shutdown.clone(),
                entries: RwLock::default(),
                missing: Mutex::default(),
                locked,
                has_locked: false.into(),
            });
            Arc::new(Self {
                tracker,
                of_backups: Mutex::default(),
            })
        });
        catalog.set_key_manager(service.clone());
        Ok(service)
    }

    /// Returns the versions of keyring `id` that come from backups or from a former term.
    fn copies(&self, snapshot: &CatalogSnapshot, id: KeyringId) -> Vec<Arc<Keyring>> {
        let of_backups = self.of_backups.lock();
        let all = snapshot.keyrings().diverged().chain(of_backups.iter());
        all.filter(|keyring| keyring.id == id).cloned().collect()
    }

    /// Returns the keyrings that contain key `id`, and tracks them. If the catalog's keyring has
    /// the key and its database exists, copies are ignored.
    fn entries_with(&self, id: KeyId) -> Vec<Arc<Entry>> {
        let Some(snapshot) = self.tracker.snapshot() else {
            return Vec::new();
        };
        let has_it = |keyring: &&Arc<Keyring>| keyring.position(id).is_some();
        let mut entries = Vec::new();
        if let Some(keyring) = snapshot.keyrings().get(id.keyring).filter(has_it) {
            entries.push(self.tracker.track(keyring, false));
            if self.tracker.has_database(id.keyring) {
                return entries;
            }
        }
        let copies = self.copies(&snapshot, id.keyring);
        entries.extend(
            copies
                .iter()
                .filter(has_it)
                .map(|it| self.tracker.track(it, true)),
        );
        entries
    }

    async fn wait_until(&self, entry: &Entry, is_done: impl Fn(&KeyringState) -> bool + Send) {
        let mut state = entry.state.subscribe();
        let waiting = async move { drop(state.wait_for(is_done).await) };
        let stop = self.tracker.shutdown.token();
        timeout(ATTEMPT_TIMEOUT, stop.run_until_cancelled(waiting))
            .await
            .unwrap_or_default();
    }

    fn locked(&self, id: KeyringId, problem: &str) -> Locked {
        let database = self.tracker.snapshot().and_then(|snapshot| {
            let database = snapshot.database_by_id(snapshot.keyrings().get(id)?.database)?;
            Some(format!("database {}", database.name))
        });
        let what = database.unwrap_or_else(|| format!("keyring {id}"));
        Locked(format!(
            "{what} is locked until its root key is available: {problem}"
        ))
    }

    /// Unwraps a keyring with its root keys, bypassing the cache, so that a keyring with an
    /// unnoticed revocation can't be changed.
    async fn open(&self, keyring: &Keyring) -> Result<Unwrapped, Failure> {
        let opened = self.tracker.root_keys.open(keyring, None).await;
        opened.map_err(|error| match error {
            RootKeyError::Denied(problem) => self.locked(keyring.id, &problem).into(),
            outage @ RootKeyError::Outage(_) => outage.into(),
        })
    }
}

fn database_of(snapshot: &CatalogSnapshot, owner: Owner) -> Result<DatabaseId, Failure> {
    match owner {
        Owner::Database(id) => Ok(id),
        Owner::Collection(id) => {
            let meta = snapshot.collection_in_any_state(id);
            meta.map(|it| it.database)
                .ok_or_else(|| collection_not_found(id))
        }
    }
}

#[async_trait]
impl KeySource for KeyService {
    fn write_key_id(&self, owner: Owner) -> Result<Option<KeyId>, Failure> {
        let stopping = || Failure::new(Code::Unavailable, "this process stops");
        let snapshot = self.tracker.snapshot().ok_or_else(stopping)?;
        let database = match database_of(&snapshot, owner) {
            Err(_) if snapshot.keyrings().is_empty() => return Ok(None),
            found => found?,
        };
        if let Some(key) = snapshot
            .keyrings()
            .of(database)
            .and_then(|it| it.write_key())
        {
            return Ok(Some(key));
        }
        match snapshot
            .database_by_id(database)
            .filter(|it| it.is_encrypted())
        {
            Some(it) => Err(Locked(format!(
                "database {} is locked: its keyring is missing",
                it.name
            ))
            .into()),
            None => Ok(None),
        }
    }

    fn cached_key(&self, id: KeyId) -> Option<DataKey> {
        self.tracker.cached_key(id)
    }

    async fn key(&self, id: KeyId) -> Result<DataKey, Locked> {
        let tracker = &self.tracker;
        let mut entries = self.entries_with(id);
        if entries.is_empty() && !tracker.missing.lock().contains(&id) {
            if let Some(catalog) = tracker.catalog.upgrade() {
                // If that fails, the keyring is announced when it arrives.
                drop(timeout(CATALOG_TIMEOUT, catalog.wait_for_keyrings()).await);
            }
            // Look again under the lock, so that a keyring that arrives now removes the key from
            // `missing`.
            let mut missing = tracker.missing.lock();
            entries = self.entries_with(id);
            if entries.is_empty() {
                missing.insert(id);
                drop(missing);
                tracker.publish();
            }
        }
        let mut locked = Locked(format!(
            "{id} is locked: this process has no keyring with it"
        ));
        for entry in entries {
            let was_tried = |state: &KeyringState| {
                let has_it = |keyring: &Arc<Keyring>| keyring.position(id).is_some();
                state.key(id).is_some() || state.tried.as_ref().is_some_and(has_it)
            };
            self.wait_until(&entry, was_tried).await;
            let state = entry.state.borrow();
            if let Some(key) = state.key(id) {
                return Ok(key);
            }
            locked = self.locked(id.keyring, state.problem().as_deref().unwrap_or(UNTRIED));
        }
        Err(locked)
    }

    fn check(&self, owner: Owner) -> Result<(), Locked> {
        if !self.tracker.has_locked.load(Ordering::Acquire) {
            return Ok(());
        }
        let locked = self.tracker.snapshot().and_then(|snapshot| {
            let keyring = snapshot
                .keyrings()
                .of(database_of(&snapshot, owner).ok()?)?;
            let id = keyring.write_key()?.keyring;
            let entry = Arc::clone(self.tracker.entries.read().get(&(id, None))?);
            let state = entry.state.borrow();
            Some(self.locked(id, &state.problem().filter(|_| state.is_locked())?))
        });
        locked.map_or(Ok(()), Err)
    }

    fn wrapped(&self, id: KeyringId) -> Option<WrappedKeyring> {
        let snapshot = self.tracker.snapshot()?;
        let fullest_copy = || {
            self.copies(&snapshot, id)
                .into_iter()
                .max_by_key(|it| it.keys.len())
        };
        let keyring = snapshot.keyrings().get(id).cloned().or_else(fullest_copy)?;
        Some(WrappedKeyring(keyring.to_bytes()))
    }

    fn add_wrapped(&self, keyring: &WrappedKeyring) -> Result<KeyringId, Failure> {
        let damaged =
            |problem| Failure::new(Code::Corrupt, format!("a keyring is damaged: {problem}"));
        let keyring = Arc::new(Keyring::from_bytes(&keyring.0).map_err(damaged)?);
        let id = keyring.id;
        self.of_backups.lock().insert(Arc::clone(&keyring));
        // Forget an earlier failure, so that a restore that is repeated with the right key
        // succeeds.
        if let Some(entry) = self.tracker.entries.read().get(&(id, Some(keyring))) {
            entry.state.send_modify(|state| {
                if state.is_locked() {
                    state.tried = None;
                    entry.retry.notify_one();
                }
            });
        }
        Ok(id)
    }
}

#[async_trait]
impl KeyManager for KeyService {
    fn default_root_keys(&self) -> Vec<String> {
        self.tracker.options.default_root_keys()
    }

    async fn create(&self, database: DatabaseId, root_keys: &[String]) -> Result<Keyring, Failure> {
        let id = KeyringId::random();
        let (own_key, wrappings) = self.tracker.root_keys.new_own_key(id, root_keys).await?;
        let mut keyring = Keyring {
            id,
            database,
            wrappings,
            keys: Vec::new(),
            current: None,
        };
        push_key(
            &mut keyring,
            &own_key,
            1,
            &SecretKey::random(),
            self.tracker.clock.unix_ms(),
        );
        Ok(keyring)
    }

    async fn rewrap(&self, old: &Keyring, root_keys: &[String]) -> Result<Keyring, Failure> {
        let data_keys = self.open(old).await?.data_keys;
        // Give the keyring a new key, so that an old root key with an old backup opens no later
        // data key.
        let (own_key, wrappings) = self
            .tracker
            .root_keys
            .new_own_key(old.id, root_keys)
            .await?;
        let mut keyring = Keyring {
            wrappings,
            keys: Vec::new(),
            ..*old
        };
        for key in &old.keys {
            push_key(
                &mut keyring,
                &own_key,
                key.version,
                &data_keys[&key.version],
                key.created_ms,
            );
        }
        Ok(keyring)
    }

    async fn add_key(&self, old: &Keyring) -> Result<Keyring, Failure> {
        let Unwrapped {
            own_key, data_keys, ..
        } = self.open(old).await?;
        let mut version = 0;
        while version == 0 || data_keys.contains_key(&version) {
            version = rand::random();
        }
        let mut keyring = old.clone();
        push_key(
            &mut keyring,
            &own_key,
            version,
            &SecretKey::random(),
            self.tracker.clock.unix_ms(),
        );
        Ok(keyring)
    }

    async fn health(&self, keyring: &Keyring) -> KeyringHealth {
        let entry = self.tracker.track(&Arc::new(keyring.clone()), false);
        self.wait_until(&entry, |state| state.tried.is_some()).await;
        let state = entry.state.borrow();
        let is_locked = state.unwrapped.is_none();
        let problem = state
            .problem()
            .or_else(|| is_locked.then(|| UNTRIED.to_owned()));
        KeyringHealth { is_locked, problem }
    }

    async fn try_unwrap(&self, keyring: &Keyring) -> Result<(), Failure> {
        match self.tracker.root_keys.open(keyring, None).await {
            Ok(_) => Ok(()),
            Err(RootKeyError::Denied(problem)) => Err(Locked(problem).into()),
            Err(outage @ RootKeyError::Outage(_)) => Err(outage.into()),
        }
    }

    async fn identify(&self, keyring: &Keyring) -> Vec<RootKey> {
        let root_keys = &self.tracker.root_keys;
        let mut identified = Vec::new();
        for wrapping in &keyring.wrappings {
            identified.push(RootKey {
                name: wrapping.root_key.clone(),
                fingerprint: root_keys.fingerprint(keyring.id, wrapping).await,
            });
        }
        identified
    }

    async fn key_files(&self) -> Vec<RootKey> {
        self.tracker.root_keys.key_files().await
    }

    fn check_unlocked(&self, database: DatabaseId) -> Result<(), Locked> {
        self.check(Owner::Database(database))
    }
}
