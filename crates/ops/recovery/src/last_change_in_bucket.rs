//! The last known change of etcd, stored in the bucket. It can still detect that etcd went back in
//! time when all log-nodes have new disks.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use futures::TryStreamExt;
use holdfast_meta_etcd::EtcdStore;
use holdfast_runtime::Shutdown;
use holdfast_wal_protocol::messages::ClusterId;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path as Location};

use super::last_change::{LastChange, owner};

/// Folder of the object with etcd's last change. It holds one object, or briefly two, whose name
/// ends with the revision.
const FOLDER: &str = "etcd";
/// Time between writes, if there was a change.
const PUT_EVERY: Duration = Duration::from_secs(60);

/// Checks that etcd has the change that the bucket records. Does not return if etcd went back in
/// time.
pub(super) async fn compare(
    bucket: &dyn ObjectStore,
    cluster: ClusterId,
    etcd: &EtcdStore,
) -> anyhow::Result<()> {
    let found = async {
        let Some(newest) = names(bucket).await?.pop() else {
            return Ok(None);
        };
        match bucket.get(&newest).await {
            Ok(found) => Ok(Some((newest, found.bytes().await?))),
            // A newer object replaced it.
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    };
    let Some((name, bytes)) = found
        .await
        .context("cannot read the last known change of etcd from the bucket")?
    else {
        return Ok(());
    };
    let Some(seen) = LastChange::open(&owner(cluster, etcd.timeline()), &bytes) else {
        tracing::warn!(%name, "the object that records the last known change of etcd is damaged: it is ignored");
        return Ok(());
    };
    seen.compare(etcd, "the bucket").await;
    Ok(())
}

/// Deletes what was recorded, because the metadata are bootstrapped and revisions start over.
pub(crate) async fn forget(bucket: &dyn ObjectStore) -> object_store::Result<()> {
    for name in names(bucket).await? {
        bucket.delete(&name).await?;
    }
    Ok(())
}

/// Lists the objects that record a change of etcd, ordered by revision.
async fn names(bucket: &dyn ObjectStore) -> object_store::Result<Vec<Location>> {
    let listed = bucket.list(Some(&Location::from(FOLDER)));
    let mut names: Vec<Location> = listed
        .map_ok(|object| object.location)
        .try_collect()
        .await?;
    names.sort_unstable();
    Ok(names)
}

/// Writes each new last change to the bucket while this coordinator is active.
pub(super) async fn keep_updated(
    bucket: Arc<dyn ObjectStore>,
    cluster: ClusterId,
    etcd: Arc<EtcdStore>,
    term: Shutdown,
) {
    let mut put = None;
    // The first write waits: log-nodes have time to detect an etcd that went back in time.
    while !term.triggered_within(PUT_EVERY).await {
        let Some(mark) = etcd.last_change().filter(|mark| Some(mark) != put.as_ref()) else {
            continue;
        };
        let owner = owner(cluster, etcd.timeline());
        match replace(&*bucket, &owner, &LastChange::now(mark.clone())).await {
            Ok(()) => put = Some(mark),
            Err(error) => {
                tracing::warn!(%error, "cannot write the last known change of etcd to the bucket: trying again");
            }
        }
    }
}

async fn replace(
    bucket: &dyn ObjectStore,
    owner: &str,
    seen: &LastChange,
) -> object_store::Result<()> {
    let name = Location::from(format!("{FOLDER}/{:020}", seen.mark.revision));
    let bytes = seen.seal(owner);
    bucket.put(&name, PutPayload::from(bytes)).await?;
    for other in names(bucket).await? {
        if other < name {
            bucket.delete(&other).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use holdfast_meta_etcd::history::KnownChange;
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn the_newest_object_replaces_all_others() {
        let bucket = InMemory::new();
        let cluster = ClusterId([3; 16]);
        for revision in [9, 10, 1_000] {
            let key = "ids/next".to_owned();
            let checksum = 1;
            let mark = KnownChange {
                revision,
                key,
                checksum,
            };
            let seen = LastChange { mark, unix_ms: 5 };
            replace(&bucket, &cluster.to_string(), &seen).await.unwrap();
            let names = names(&bucket).await.unwrap();
            assert_eq!(names, [Location::from(format!("etcd/{revision:020}"))]);
            let bytes = bucket.get(&names[0]).await.unwrap().bytes().await.unwrap();
            assert_eq!(LastChange::open(&cluster.to_string(), &bytes), Some(seen));
        }
    }
}
