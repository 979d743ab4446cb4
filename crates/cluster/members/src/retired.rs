//! The names of nodes that have left the cluster for good.
//!
//! A replaced machine may be repaired and switched on, with its old settings and certificates. Its
//! process finds its name here, and exits before it registers.

use std::time::Duration;

use futures::StreamExt;
use holdfast_meta::{MetaError, MetaStore, keys::retired_node};

/// Pause before another attempt to follow the key.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The cluster has retired the node of this process.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} was retired by `holdfast cluster`, so it gets no work and no data: erase this machine's disk, which has the cluster's keys. To use the machine again, run `holdfast cluster add` after that"
)]
pub struct Retired(String);

/// Returns whether `node` is retired.
///
/// # Errors
/// The store is unreachable.
pub async fn check(store: &dyn MetaStore, node: &str) -> Result<Option<Retired>, MetaError> {
    let found = store.get(&retired_node(node)).await?;
    Ok(found.map(|_| Retired(node.to_owned())))
}

/// Waits until `node` is retired.
pub async fn until_retired(store: &dyn MetaStore, node: &str) -> Retired {
    let key = retired_node(node);
    let is_retired_or_changed = async || {
        // The key of `node-1` is also a prefix of that of `node-10`.
        let listed = store.range(&key).await?;
        if listed.items.iter().any(|item| item.key == key) {
            return Ok(Some(true));
        }
        let mut changes = store.watch(&key, listed.revision).await?;
        let change = changes.next().await.transpose()?;
        Ok::<_, MetaError>(change.map(|_| false))
    };
    loop {
        match is_retired_or_changed().await {
            Ok(Some(true)) => return Retired(node.to_owned()),
            Ok(Some(false)) => {}
            // The code that needs the store reports what is wrong with it.
            Ok(None) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_meta::{MemoryStore, Txn};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_node_with_the_exact_name_is_retired() {
        let store = MemoryStore::new();
        let retire = async |node| {
            let txn = Txn::new().put(retired_node(node), Bytes::new());
            store.txn(txn).await.map(drop).unwrap();
        };
        let mut waiting = Box::pin(until_retired(&store, "node-1"));
        retire("node-10").await;
        assert!(timeout(RETRY_PAUSE * 9, &mut waiting).await.is_err());
        assert!(check(&store, "node-1").await.unwrap().is_none());
        retire("node-1").await;
        assert!(waiting.await.to_string().starts_with("node-1 was retired"));
        assert!(check(&store, "node-1").await.unwrap().is_some());
    }
}
