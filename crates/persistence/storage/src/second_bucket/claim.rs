//! Decides whether a store may be used as a second bucket, and by which cluster.
//!
//! A second bucket has a marker with the id of its cluster. A bootstrap removes it, so neither the
//! old server nor the new one can take the store that is in use for a second bucket.

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{MetaStore, keys, origin::Origin};
use holdfast_types::Failure;

use super::label;
use crate::{StorageError, Store, store::OWNER};

/// The name of the object that marks a store as a second bucket.
const MARKER: &str = "second-bucket";

/// The name of the object that records the second bucket's location, which distinguishes the bucket
/// from a copy of it.
const LOCATION: &str = "second-bucket.location";
/// The objects that make a store the second bucket of a cluster.
pub(super) const OBJECTS: [&str; 3] = [MARKER, LOCATION, OWNER];
/// Separates the cluster id from the server's own id in the marker of an isolated server.
const ISOLATED: &str = ", isolated as ";

/// Returns the text that identifies this server in a second bucket's marker.
pub(super) async fn owner(meta: &dyn MetaStore, cluster: String) -> Result<String, Failure> {
    let stored = meta.get(keys::ORIGIN).await?;
    let origin = Origin::decode(stored.as_ref().map(|it| &it.value))?;
    Ok(if origin.is_isolated() {
        format!("{cluster}{ISOLATED}{}", origin.isolated_id)
    } else {
        cluster
    })
}

/// Returns the location under which a server used this store as its second bucket, if any. A copy
/// of a second bucket returns the location of the original.
///
/// # Errors
/// The store is unreachable.
pub async fn location(store: &Store) -> Result<Option<String>, StorageError> {
    match store.get_named(LOCATION).await {
        Err(StorageError::NotFound { .. }) => Ok(None),
        read => Ok(Some(String::from_utf8_lossy(&read?).into_owned())),
    }
}

/// Records the second bucket's location in the bucket, for [`location`].
pub(super) async fn note_location(second: &Store, at: &str) -> Result<(), StorageError> {
    if location(second).await?.unwrap_or_default() == at {
        return Ok(());
    }
    second.put_named(LOCATION, at.to_owned().into()).await
}

/// Makes sure that the store is the second bucket of this cluster. Claims a store that is empty, or
/// that this process claimed earlier (`was_claimed`) and that has been wiped since. Returns whether
/// it was empty or wiped.
pub(super) async fn claim(
    second: &Store,
    cluster: &str,
    was_claimed: bool,
) -> Result<bool, Failure> {
    let is_new = !is_ours(second, cluster).await?;
    if is_new {
        let first = second.objects().list(None).next().await;
        let first = match first {
            None | Some(Err(object_store::Error::NotFound { .. })) => None,
            Some(first) => Some(first.map_err(|e| StorageError::of_store("list", &"/", e))?),
        };
        // The copy tasks may have put objects before they noticed the wipe.
        let is_wiped = was_claimed && !second.has_named(OWNER).await?;
        if let Some(object) = first.filter(|_| !is_wiped) {
            return Err(Failure::invalid(format!(
                "it has objects such as {}, and is not marked as a second bucket, so it may be the store of a server: \
                 choose an empty bucket, prefix or folder",
                object.location
            )));
        }
        let id = Bytes::copy_from_slice(cluster.as_bytes());
        second.put_named(MARKER, id).await?;
    }
    // Also write the owner object, so that the bucket can be the cluster's store after a bootstrap.
    second.claim(cluster_id(cluster)).await?;
    Ok(is_new)
}

/// The id of the cluster in the text that [`owner`] returns.
fn cluster_id(cluster: &str) -> &str {
    cluster.split_once(ISOLATED).map_or(cluster, |(id, _)| id)
}

/// Checks that the owner object would let a server of this cluster start on the bucket. A missing
/// object passes, because a bootstrap or the first start after it writes the object.
///
/// # Errors
/// The object is damaged or names another cluster, or the store is unreachable.
pub(super) async fn check_owner(second: &Store, cluster: &str) -> Result<(), Failure> {
    match second.is_owned_by(cluster_id(cluster)).await {
        Ok(_) => Ok(()),
        Err(StorageError::WrongCluster { .. } | StorageError::Damaged { .. }) => {
            Err(Failure::invalid(format!(
                "its object `{OWNER}` does not name this cluster, so no server would start on it after a bootstrap: \
                 unless another cluster uses the bucket, delete that object"
            )))
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether the store has the marker of this cluster.
///
/// # Errors
/// The store has another cluster's marker, or is unreachable.
pub(super) async fn is_ours(second: &Store, cluster: &str) -> Result<bool, Failure> {
    let owner = match second.get_named(MARKER).await {
        Err(StorageError::NotFound { .. }) => return Ok(false),
        read => read?,
    };
    if owner == cluster.as_bytes() {
        return Ok(true);
    }
    let owner = String::from_utf8_lossy(&owner[..owner.len().min(128)]);
    Err(Failure::invalid(format!(
        "it is the second bucket of cluster {}, and this one is {cluster}: give every cluster its own bucket, prefix or folder",
        owner.escape_debug()
    )))
}

/// Whether a store is a second bucket, or a copy of one.
pub(crate) async fn is_second(store: &Store) -> Result<bool, StorageError> {
    store.has_named(MARKER).await
}

/// Turns a second bucket into the store of a server. Returns whether it was one.
pub(crate) async fn promote(store: &Store) -> Result<bool, StorageError> {
    let is_second = store.has_named(MARKER).await?;
    if is_second {
        store.delete_named(label::OBJECT).await?;
        store.delete_named(LOCATION).await?;
        store.delete_named(MARKER).await?;
    }
    Ok(is_second)
}
