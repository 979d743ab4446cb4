//! The owner of the store: a small object that names the cluster.
//!
//! Object names are unique within a cluster, because they contain epochs from its metadata store.
//! Two clusters in one store would use the same names. So would a cluster that lost its metadata
//! and started over.

use bytes::Bytes;
use object_store::{
    Error, ObjectStoreExt, PutMode, PutOptions, PutPayload, path::Path as Location,
};

use super::Store;
use crate::StorageError;

/// The object's name. It is in none of the folders that are listed, so it is never deleted.
pub(crate) const OWNER: &str = "cluster";
/// Maximum length of a cluster's name in bytes.
const NAME_BYTES_MAX: usize = 128;

impl Store {
    /// Content of the object by which a cluster knows its store: an explanation for people who find
    /// it.
    pub const MARKER_NOTE: &'static str =
        "By this object the processes of a Holdfast cluster know its object store. Keep it.\n";

    /// Whether the store has the marker object of this name.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn has_marker(&self, name: &str) -> Result<bool, StorageError> {
        match self.objects.head(&Location::from(name)).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(StorageError::of_store("head", &name, error)),
        }
    }

    /// Writes the marker object of this name.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn put_marker(&self, name: &str) -> Result<(), StorageError> {
        let place = Location::from(name);
        let put = self.objects.put(&place, Self::MARKER_NOTE.into()).await;
        put.map(drop)
            .map_err(|error| StorageError::of_store("put", &name, error))
    }

    /// Makes sure that this cluster owns the store. An empty store becomes its own.
    ///
    /// Without conditional puts, two clusters that start at the same moment may not notice each
    /// other.
    ///
    /// # Errors
    /// [`StorageError::WrongCluster`], or the store is unreachable.
    pub async fn claim(&self, cluster: &str) -> Result<(), StorageError> {
        let place = Location::from(OWNER);
        let name = Bytes::from(cluster.to_owned().into_bytes());
        debug_assert!(name.len() <= NAME_BYTES_MAX, "{cluster:?} is too long");
        while !self.is_owned_by(cluster).await? {
            let put = |mode| {
                let payload = PutPayload::from(name.clone());
                self.objects
                    .put_opts(&place, payload, PutOptions::from(mode))
            };
            let done = match put(PutMode::Create).await {
                Err(Error::NotImplemented { .. }) => put(PutMode::Overwrite).await,
                done => done,
            };
            match done {
                // Read it again: the stored name decides, whichever cluster wrote it.
                Ok(_) | Err(Error::AlreadyExists { .. }) => {}
                Err(e) => return Err(StorageError::of_store("put", &OWNER, e)),
            }
        }
        Ok(())
    }

    /// Whether the store has an owner, which must be this cluster. Writes nothing.
    ///
    /// # Errors
    /// [`StorageError::WrongCluster`], the object is damaged, or the store is unreachable.
    pub(crate) async fn is_owned_by(&self, cluster: &str) -> Result<bool, StorageError> {
        let failed = |error| StorageError::of_store("get", &OWNER, error);
        let found = match self.objects.get(&Location::from(OWNER)).await {
            Err(Error::NotFound { .. }) => return Ok(false),
            read => read.map_err(failed)?,
        };
        let size = found.meta.size;
        if size > NAME_BYTES_MAX as u64 {
            let problem = format!("it has {size} bytes, too many for the name of a cluster");
            return Err(StorageError::damaged(&OWNER, problem));
        }
        let owner = found.bytes().await.map_err(failed)?;
        if owner != cluster.as_bytes() {
            return Err(StorageError::WrongCluster {
                owner: String::from_utf8_lossy(&owner).into_owned(),
                cluster: cluster.to_owned(),
            });
        }
        Ok(true)
    }
}
