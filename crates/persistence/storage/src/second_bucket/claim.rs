//! Which stores may be a second bucket, and of whom.
//!
//! A second bucket has a marker with the id of its cluster. A bootstrap removes it, so neither the
//! old server nor the new one can take the store that is in use for a second bucket.

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{MetaStore, keys, origin::Origin};
use holdfast_types::Failure;

use crate::{StorageError, Store, store::OWNER};

/// The name of the marker.
const MARKER: &str = "second-bucket";

/// The name of the object that says where the second bucket is, which tells it from a copy.
const LOCATION: &str = "second-bucket.location";
/// In the marker of an isolated server, this stands between the id of its cluster and its own.
const ISOLATED: &str = ", isolated as ";

/// What the marker of this server says.
pub(super) async fn owner(meta: &dyn MetaStore, cluster: String) -> Result<String, Failure> {
    let stored = meta.get(keys::ORIGIN).await?;
    let origin = Origin::decode(stored.as_ref().map(|it| &it.value))?;
    Ok(if origin.is_isolated() {
        format!("{cluster}{ISOLATED}{}", origin.isolated_id)
    } else {
        cluster
    })
}

/// The location under which a server has used this store as its second bucket, or the store that
/// this one is a copy of.
///
/// # Errors
/// The store is unreachable.
pub async fn location(store: &Store) -> Result<Option<String>, StorageError> {
    match store.get_named(LOCATION).await {
        Err(StorageError::NotFound { .. }) => Ok(None),
        read => Ok(Some(String::from_utf8_lossy(&read?).into_owned())),
    }
}

/// Writes what [`location`] reads.
pub(super) async fn note_location(second: &Store, at: &str) -> Result<(), StorageError> {
    if location(second).await?.unwrap_or_default() == at {
        return Ok(());
    }
    second.put_named(LOCATION, at.to_owned().into()).await
}

/// Makes sure that the store is the second bucket of this cluster. An empty store becomes that, and
/// so does one that `was_claimed` by this process and has been wiped since.
pub(super) async fn claim(second: &Store, cluster: &str, was_claimed: bool) -> Result<(), Failure> {
    if !is_ours(second, cluster).await? {
        let first = second.objects().list(None).next().await;
        let first = match first {
            None | Some(Err(object_store::Error::NotFound { .. })) => None,
            Some(first) => Some(first.map_err(|e| StorageError::of_store("list", &"/", e))?),
        };
        // The lanes may have put objects before they noticed the loss.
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
    // With this object, the store can be that of the cluster after a bootstrap.
    let id = cluster.split_once(ISOLATED).map_or(cluster, |(id, _)| id);
    Ok(second.claim(id).await?)
}

/// Whether the store has the marker of this cluster.
///
/// # Errors
/// It has that of another one, or is unreachable.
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

/// Turns a second bucket into the store of a server. Returns whether it was one.
pub(crate) async fn promote(store: &Store) -> Result<bool, StorageError> {
    let is_second = store.has_named(MARKER).await?;
    if is_second {
        store.delete_named(LOCATION).await?;
        store.delete_named(MARKER).await?;
    }
    Ok(is_second)
}

/// The refusal of a second bucket that has what the server has lost.
pub(super) fn has_more(what: &str) -> Failure {
    Failure::invalid(format!(
        "it has later {what} than this server, which went back to an older state, so it is left as it is: bootstrap \
         from it to get them back, or choose an empty bucket, prefix or folder"
    ))
}
