//! Sessions of the in-memory store. Their owner is in the same process, so a session ends only when
//! it is closed or dropped.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use tokio::{runtime::Handle, sync::watch, time};

use super::MemoryStore;
use crate::store::{
    MetaError, Txn, TxnOutcome,
    feed::Feed,
    session::{Session, Sessions},
};

#[async_trait]
impl Sessions for MemoryStore {
    async fn open_session(self: Arc<Self>, ttl: Duration) -> Result<Box<dyn Session>, MetaError> {
        Ok(Box::new(MemorySession {
            keys: Arc::new(Keys {
                feed: Arc::clone(&self.feed),
                put: Mutex::new(Some(BTreeMap::new())),
            }),
            ttl,
            ended: watch::Sender::new(false),
        }))
    }
}

struct MemorySession {
    keys: Arc<Keys>,
    ttl: Duration,
    ended: watch::Sender<bool>,
}

struct Keys {
    feed: Arc<Feed>,
    /// The keys that the session put, with their revisions; `None` once the session has ended.
    put: Mutex<Option<BTreeMap<String, u64>>>,
}

impl Keys {
    fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        let mut put = self.put.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(put) = &mut *put else {
            return Err(MetaError::Closed("the session has ended".to_owned()));
        };
        let keys: Vec<String> = txn.puts.iter().map(|(key, _)| key.clone()).collect();
        let outcome = self.feed.transact(txn)?;
        if let TxnOutcome::Done { revision } = outcome {
            put.extend(keys.into_iter().map(|key| (key, revision)));
        }
        Ok(outcome)
    }

    /// Deletes the keys that have not changed since the session put them, in one transaction.
    fn delete(&self) {
        let put = self
            .put
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        self.feed.delete_unchanged(put.unwrap_or_default());
    }
}

#[async_trait]
impl Session for MemorySession {
    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        self.keys.txn(txn)
    }

    async fn ended(&self) {
        // The sender is a field of `self`, so this returns only when the session has ended.
        drop(self.ended.subscribe().wait_for(|ended| *ended).await);
    }

    fn is_live(&self) -> bool {
        !*self.ended.borrow()
    }

    async fn close(&self) -> Result<(), MetaError> {
        self.ended.send_replace(true);
        self.keys.delete();
        Ok(())
    }
}

impl Drop for MemorySession {
    fn drop(&mut self) {
        if *self.ended.borrow() {
            return;
        }
        // As after the death of an owner, the keys expire after the time to live. Without a
        // runtime, no other task is left to see them.
        if let Ok(runtime) = Handle::try_current() {
            let keys = Arc::clone(&self.keys);
            let ttl = self.ttl;
            runtime.spawn(async move {
                time::sleep(ttl).await;
                keys.delete();
            });
        }
    }
}
