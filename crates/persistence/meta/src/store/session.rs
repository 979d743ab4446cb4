//! Keys that expire when their owner dies, for membership and elections.
//!
//! An elected process may have been cut off without knowing it, and may keep running for a moment
//! while the next one is already elected. So a session is only a hint. What must not happen twice
//! has to be fenced by an epoch.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;

use super::{Expect, MetaError, MetaStore, Txn, TxnOutcome};

/// A store with sessions. Every implementation passes `contract::run_sessions`.
#[async_trait]
pub trait Sessions: MetaStore {
    /// Opens a session. It is kept alive until it is closed or dropped, or until this process and
    /// the store have had no contact for `ttl`. The `ttl` is rounded up to the store's resolution,
    /// which is a second for etcd.
    ///
    /// # Errors
    /// Any error of the store.
    async fn open_session(self: Arc<Self>, ttl: Duration) -> Result<Box<dyn Session>, MetaError>;
}

/// A session, as its owner sees it. Dropping it does not notify the store: its keys expire after
/// the `ttl`.
#[async_trait]
pub trait Session: Send + Sync {
    /// Like [`MetaStore::txn`]. The keys that it puts are deleted when the session ends, unless
    /// they were put again by another process.
    ///
    /// # Errors
    /// Any error of the store, and [`MetaError::Closed`] when the session has ended.
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError>;

    /// Returns once the session has ended, or may have ended. The owner must not rely on its keys
    /// any more.
    async fn ended(&self);

    /// Whether the session has certainly not ended, by the current time. Check this after a pause
    /// of the process, because [`Self::ended`] may return late.
    fn is_live(&self) -> bool;

    /// Ends the session and deletes its keys. Closing it again changes nothing.
    ///
    /// # Errors
    /// Any error of the store. The keys then expire after the `ttl`.
    async fn close(&self) -> Result<(), MetaError>;
}

/// Waits until `key` is absent, and puts it for as long as the session lives. Returns the revision
/// of that put, which is higher than that of any earlier winner.
///
/// `value` must be unique to the candidate: it recognises its own key by it when the outcome of a
/// write was unknown.
///
/// # Errors
/// Any error of the store, and [`MetaError::Closed`] when the session ended meanwhile.
///
/// # Cancel safety
/// Dropping the future may leave the key in place. Closing the session deletes it.
pub async fn campaign(
    store: &dyn MetaStore,
    session: &dyn Session,
    key: &str,
    value: &Bytes,
) -> Result<u64, MetaError> {
    loop {
        let claim = Txn::new()
            .expect(key, Expect::Absent)
            .put(key, value.clone());
        match session.txn(claim).await {
            Ok(TxnOutcome::Done { revision }) => return Ok(revision),
            Ok(TxnOutcome::Failed) | Err(MetaError::OutcomeUnknown { .. }) => {}
            Err(other) => return Err(other),
        }
        let now = store.range(key).await?;
        let Some(holder) = now.items.iter().find(|v| v.key == key) else {
            continue;
        };
        if holder.value == *value {
            return Ok(holder.mod_revision);
        }
        let mut changes = store.watch(key, now.revision).await?;
        tokio::select! {
            () = session.ended() => {
                return Err(MetaError::Closed("the session has ended".to_owned()));
            }
            // After any change the loop retries. Only a final error of the watch ends it.
            change = changes.next() => match change {
                Some(Err(error)) if !matches!(error, MetaError::Compacted { .. }) => {
                    return Err(error);
                }
                None => return Err(MetaError::Closed("its watch has ended".to_owned())),
                Some(_) => {}
            },
        }
    }
}
