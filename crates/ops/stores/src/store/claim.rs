//! Records in the metadata which object store a cluster uses. Every process that opens the store
//! compares it with this record.
//!
//! The comparison does not use names, because machines may spell an endpoint differently, and a
//! mistyped prefix is also a valid name. Instead, the first process writes an object with a random
//! name to the store, and that name to the metadata. A process that does not find the object has
//! another store.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, Txn, store::Expect};
use holdfast_storage::{StorageError, Store};
use holdfast_wal_protocol::messages::ClusterId;
use object_store::{Error, ObjectStore, ObjectStoreExt, path::Path as Location};

/// The metadata key that records which object store the cluster uses.
const STORE: &str = "cluster/store";
/// Object with the cluster's id, written by `Store::claim`.
const IDENTITY: &str = "cluster";
/// Maximum size of the [`IDENTITY`] object. A valid one is smaller.
const IDENTITY_BYTES_MAX: u64 = 128;

/// A store as this process is configured to use it.
pub(crate) struct StoreLocation<'p> {
    pub(crate) objects: &'p dyn ObjectStore,
    /// Name for messages.
    pub(crate) name: String,
    /// The settings that select this store.
    pub(crate) settings: &'static str,
}

/// Whether a store belongs to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// The store belongs to this cluster.
    Ours,
    /// The cluster has no store yet, and no cluster has claimed this one.
    Unclaimed,
}

/// The metadata's record of the store: the random part of the marker object's name, and the first
/// process's name for the store.
struct Record {
    mark: String,
    name: String,
}

impl Record {
    fn value(&self) -> Bytes {
        format!("{} {}", self.mark, self.name).into()
    }

    fn read(value: &Bytes) -> anyhow::Result<Self> {
        let text = std::str::from_utf8(value).ok();
        let parts = text.and_then(|text| text.split_once(' '));
        let (mark, name) = parts
            .filter(|(mark, _)| !mark.is_empty() && mark.bytes().all(|b| b.is_ascii_hexdigit()))
            .with_context(|| format!("the metadata's key {STORE} is damaged"))?;
        Ok(Self {
            mark: mark.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Name of the object that identifies the store.
    fn object(&self) -> Location {
        Location::from(format!("store-{}", self.mark))
    }
}

/// Refuses a store that does not belong to the cluster. If there is no record yet, as in clusters
/// that are older than it, a store with this cluster's id is recorded.
pub(crate) async fn check_claim(
    meta: &dyn MetaStore,
    cluster: ClusterId,
    location: &StoreLocation<'_>,
) -> anyhow::Result<ClaimState> {
    loop {
        if let Some(found) = meta.get(STORE).await.context("metadata")? {
            let record = Record::read(&found.value)?;
            return match location.objects.head(&record.object()).await {
                Ok(_) => Ok(ClaimState::Ours),
                Err(Error::NotFound { .. }) => bail!(
                    "{} is not where this cluster has its objects: they are in {}, and here is no object {:?}. Correct {}; if \
                     the objects were moved, move all of them",
                    location.name,
                    record.name,
                    record.object().as_ref(),
                    location.settings,
                ),
                Err(error) => Err(error).context(location.name.clone()),
            };
        }
        match identity(location).await? {
            None => return Ok(ClaimState::Unclaimed),
            Some(owner) if owner != cluster.to_string() => {
                let cluster = cluster.to_string();
                return Err(StorageError::WrongCluster { owner, cluster }.into());
            }
            Some(_) => {}
        }
        let record = Record {
            mark: format!("{:032x}", rand::random::<u128>()),
            name: location.name.clone(),
        };
        // The object comes first, because a recorded object must exist. If several processes do
        // this at the same time, one of the objects is recorded and the others are ignored.
        let note = Store::MARKER_NOTE.into();
        let put = location.objects.put(&record.object(), note).await;
        put.with_context(|| location.name.clone())?;
        let txn = Txn::new()
            .expect(STORE, Expect::Absent)
            .put(STORE, record.value());
        match meta.txn(txn).await {
            Ok(_) | Err(MetaError::OutcomeUnknown { .. }) => {}
            Err(error) => return Err(error).context("metadata"),
        }
    }
}

impl crate::StoreConfig {
    /// The name of the object that a process must find in the store when it starts. `None` if the
    /// store needs none.
    ///
    /// # Errors
    /// The metadata can't be read.
    pub async fn marker(&self, meta: &dyn MetaStore) -> anyhow::Result<Option<String>> {
        if !self.is_separate() {
            return Ok(None);
        }
        let found = meta.get(STORE).await.context("metadata")?;
        let record = found.map(|it| Record::read(&it.value)).transpose()?;
        Ok(record.map(|it| it.object().to_string()))
    }

    /// Whether these keys of a metadata store say that their server has its objects here.
    pub fn is_recorded_in(&self, keys: &BTreeMap<String, Bytes>) -> bool {
        let record = keys.get(STORE).and_then(|value| Record::read(value).ok());
        record.is_some_and(|record| record.name == self.name())
    }
}

/// The id of the cluster that has claimed the store, if any.
pub(crate) async fn identity(location: &StoreLocation<'_>) -> anyhow::Result<Option<String>> {
    let found = match location.objects.get(&Location::from(IDENTITY)).await {
        Ok(found) => found,
        Err(Error::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error).context(location.name.clone()),
    };
    if found.meta.size > IDENTITY_BYTES_MAX {
        bail!(
            "{}: object {IDENTITY:?} is not the id of a cluster",
            location.name
        );
    }
    let bytes = found.bytes().await.with_context(|| location.name.clone())?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use holdfast_meta::MemoryStore;
    use object_store::local::LocalFileSystem;

    use super::*;

    const OURS: ClusterId = ClusterId([7; 16]);

    /// Folders that represent the stores of differently configured machines.
    struct Folders(tempfile::TempDir);

    impl Folders {
        async fn claim(&self, name: &str, cluster: ClusterId) {
            let store = Store::open_local(&self.0.path().join(name)).unwrap();
            store.claim(&cluster.to_string()).await.unwrap();
        }

        async fn check_claim(&self, meta: &MemoryStore, name: &str) -> Result<ClaimState, String> {
            let folder = self.0.path().join(name);
            std::fs::create_dir_all(&folder).unwrap();
            let location = StoreLocation {
                objects: &LocalFileSystem::new_with_prefix(&folder).unwrap(),
                name: name.to_owned(),
                settings: "store.path",
            };
            let compared = check_claim(meta, OURS, &location).await;
            compared.map_err(|error| format!("{error:#}"))
        }
    }

    #[tokio::test]
    async fn an_empty_or_other_place_is_refused_once_the_cluster_has_a_store() {
        let folders = Folders(tempfile::tempdir().unwrap());
        let meta = MemoryStore::new();
        assert_eq!(
            folders.check_claim(&meta, "true").await,
            Ok(ClaimState::Unclaimed)
        );
        folders.claim("true", OURS).await;
        assert_eq!(
            folders.check_claim(&meta, "true").await,
            Ok(ClaimState::Ours)
        );
        assert_eq!(
            folders.check_claim(&meta, "true").await,
            Ok(ClaimState::Ours)
        );
        // A process of an earlier version may have claimed the wrong store with the same id.
        folders.claim("mistaken", OURS).await;
        for wrong in ["empty", "mistaken"] {
            let refused = folders.check_claim(&meta, wrong).await.unwrap_err();
            let expect =
                format!("{wrong} is not where this cluster has its objects: they are in true");
            assert!(refused.starts_with(&expect), "{refused}");
            assert!(refused.contains("Correct store.path"), "{refused}");
        }
    }

    #[tokio::test]
    async fn the_store_of_another_cluster_is_never_recorded() {
        let folders = Folders(tempfile::tempdir().unwrap());
        let meta = MemoryStore::new();
        folders.claim("theirs", ClusterId([8; 16])).await;
        let refused = folders.check_claim(&meta, "theirs").await.unwrap_err();
        assert!(refused.contains("belongs to cluster 0808"), "{refused}");
        assert_eq!(meta.get(STORE).await.unwrap(), None);
    }

    #[tokio::test]
    async fn processes_that_start_at_the_same_time_agree() {
        let folders = Folders(tempfile::tempdir().unwrap());
        let meta = MemoryStore::new();
        folders.claim("true", OURS).await;
        let check_claim = || folders.check_claim(&meta, "true");
        let all = tokio::join!(check_claim(), check_claim(), check_claim());
        assert_eq!(
            all,
            (
                Ok(ClaimState::Ours),
                Ok(ClaimState::Ours),
                Ok(ClaimState::Ours)
            )
        );
    }
}
