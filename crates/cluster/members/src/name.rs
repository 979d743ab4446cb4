//! Checks that a node name is unused. Two processes with the same name would receive each other's
//! calls.

use std::{sync::Arc, time::Duration};

use holdfast_meta::{MetaError, MetaStore, store::Versioned};
use tokio::time::Instant;

use crate::member::{Member, PREFIX};

/// Pause between two checks of a name that is still taken.
const CHECK_PERIOD: Duration = Duration::from_millis(200);

/// Why a process can't join under its name.
#[derive(Debug, thiserror::Error)]
pub enum NameError {
    /// A running process has the name.
    #[error(
        "node {node:?} runs already, at {address}: every process needs a name of its own, the same at every start (setting \
         node)"
    )]
    Taken {
        /// The node name that is taken.
        node: Arc<str>,
        /// Address of the process that has the name.
        address: Arc<str>,
    },
    /// The metadata store failed.
    #[error(transparent)]
    Store(#[from] MetaError),
}

impl NameError {
    pub(crate) fn taken(other: &Member) -> Self {
        Self::Taken {
            node: Arc::clone(&other.node),
            address: Arc::clone(&other.address),
        }
    }
}

/// Returns the raw entry stored for the name `node`, and the member decoded from it. A damaged
/// entry decodes to `None`.
pub(crate) async fn find_member(
    store: &dyn MetaStore,
    node: &str,
) -> Result<(Option<Versioned>, Option<Member>), MetaError> {
    let key = format!("{PREFIX}{node}");
    let read = store.get(&key).await?;
    let member = read.as_ref().map(|read| Member::decode(&key, &read.value));
    let member = member.transpose().unwrap_or_else(|error| {
        tracing::error!(%error, "a member's entry is damaged, and counts as absent");
        None
    });
    Ok((read, member))
}

/// Waits until no live process has the name `node`. If `is_dead` reports that the registered
/// process has died, returns that process's incarnation, because its entry may still exist.
///
/// When `is_dead` can't tell, the entry decides: a dead process's entry expires with its session,
/// so an entry that outlasts `patience` belongs to a live process.
///
/// # Errors
/// [`NameError::Taken`], or the store is unreachable.
pub async fn wait_for_free_name(
    store: &dyn MetaStore,
    node: &str,
    patience: Duration,
    is_dead: impl AsyncFn(&Member) -> bool,
) -> Result<Option<u64>, NameError> {
    let began = Instant::now();
    loop {
        let (_, Some(other)) = find_member(store, node).await? else {
            return Ok(None);
        };
        if is_dead(&other).await {
            return Ok(Some(other.incarnation));
        }
        if began.elapsed() >= patience {
            return Err(NameError::taken(&other));
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{MemoryStore, Sessions, Txn};

    use super::*;
    use crate::member::example;

    const TTL: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn a_name_is_free_when_its_process_is_dead_or_its_session_has_ended() {
        let store = Arc::new(MemoryStore::new());
        let free = async |is_dead: bool| {
            wait_for_free_name(&*store, "a", 2 * TTL, async |_| is_dead).await
        };
        assert_eq!(free(false).await.unwrap(), None);
        let other = example("a", 7);
        let session = Arc::clone(&store).open_session(TTL).await.unwrap();
        let txn = Txn::new().put(other.key(), other.encode());
        session.txn(txn).await.map(drop).unwrap();
        assert_eq!(free(true).await.unwrap(), Some(7));
        let refused = free(false).await.unwrap_err();
        assert!(matches!(refused, NameError::Taken { .. }), "{refused}");
        // As if the process was killed: the session is not renewed any more.
        drop(session);
        assert_eq!(free(false).await.unwrap(), None);
    }
}
