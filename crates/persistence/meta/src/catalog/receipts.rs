//! Makes a schema change take effect once, however often its request is sent.
//!
//! The transaction of the change also creates a **receipt**: a key that is named after the request id,
//! and that must not exist yet. Its value names one catalog key that the transaction has changed.

use std::cell::Cell;

use bytes::{Buf, BufMut};
use futures::future::BoxFuture;
use holdfast_types::{Code, CollectionId, Failure};

use super::Catalog;
use crate::{DEFAULT_DATABASE, Expect, FormatLevel, MetaError, Txn, TxnOutcome, envelope, keys};

tokio::task_local! {
    static ATTEMPT: Attempt;
    /// The request whose receipt goes into the next transaction of the running task.
    static UNCOMMITTED: Cell<Option<u64>>;
}

/// One attempt to send a schema change. It accompanies the task of the call, from the caller's router
/// to the coordinator's catalog.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The request id, which all attempts share.
    pub request: u64,
    /// Whether an earlier attempt may have taken effect, or may still be on its way.
    pub is_repeat: bool,
}

impl Attempt {
    /// The first attempt of a new request.
    #[must_use]
    pub fn first() -> Self {
        Self {
            request: rand::random(),
            is_repeat: false,
        }
    }

    /// The attempt that the running task makes or answers.
    #[must_use]
    pub fn current() -> Option<Self> {
        ATTEMPT.try_with(|attempt| *attempt).ok()
    }

    /// Runs a call as this attempt.
    pub fn scope<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        ATTEMPT.scope(self, call)
    }
}

impl Catalog {
    /// Runs `change` unless another attempt of the [current](Attempt::current) request has already
    /// applied it. The first transaction of `change` must be its commit point. Returns whether this
    /// attempt ran the change to completion.
    ///
    /// # Errors
    /// `change` fails, the metadata store fails, or the change of an earlier attempt is not confirmed.
    pub async fn once(&self, change: BoxFuture<'_, Result<(), Failure>>) -> Result<bool, Failure> {
        let Some(Attempt { request, is_repeat }) = Attempt::current() else {
            return change.await.map(|()| true);
        };
        if is_repeat && self.confirm_receipt(request).await? {
            return Ok(false);
        }
        let changing = async { (change.await, UNCOMMITTED.with(Cell::get).is_none()) };
        let (changed, has_committed) = UNCOMMITTED.scope(Cell::new(Some(request)), changing).await;
        if has_committed || !is_repeat {
            return changed.map(|()| true);
        }
        // There was nothing to change. An earlier attempt must not take effect after this answer.
        if changed.is_ok()
            && self.store.txn(with_receipt(Txn::new(), request)).await? != TxnOutcome::Failed
        {
            return Ok(true);
        }
        if self.confirm_receipt(request).await? {
            return Ok(false);
        }
        changed.map(|()| true)
    }

    /// Returns the collection and the format level with which the first attempt of a request began.
    /// A change that has effects before its transaction needs this, because its name may move
    /// between two attempts. `resolve` is called only if no attempt has begun.
    ///
    /// # Errors
    /// Any error of `resolve` or of the store.
    pub async fn target_of(
        &self,
        request: u64,
        resolve: impl Fn() -> Result<CollectionId, Failure> + Send + Sync,
    ) -> Result<(CollectionId, FormatLevel), Failure> {
        let key = format!("{}.target", keys::receipt(request));
        loop {
            if let Some(stored) = self.store.get(&key).await? {
                let mut payload = envelope::open(&key, &stored.value)?;
                let damaged = |_| MetaError::damaged(&key, "not the target of a request");
                let id = payload.try_get_i64_le().map_err(damaged)?;
                let level = payload.try_get_u32_le().map_err(damaged)?;
                return Ok((CollectionId(id), FormatLevel::from_number(level)?));
            }
            let id = resolve()?;
            let level = self.snapshot().format_level();
            let mut payload = id.0.to_le_bytes().to_vec();
            payload.put_u32_le(level.number());
            let txn = Txn::new()
                .expect(&key, Expect::Absent)
                .put(&key, envelope::seal(&key, &payload));
            if self.store.txn(txn).await? != TxnOutcome::Failed {
                return Ok((id, level));
            }
        }
    }

    /// Deletes the receipts up to a revision, and returns the present revision of the store.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn forget_receipts(&self, up_to_revision: u64) -> Result<u64, Failure> {
        let listed = self.store.range(keys::RECEIPTS).await?;
        let old = listed
            .items
            .into_iter()
            .filter(|it| it.mod_revision <= up_to_revision);
        let txn = old.fold(Txn::new(), |txn, receipt| txn.delete(receipt.key));
        if !txn.deletes.is_empty() {
            for batch in txn.into_batches() {
                self.store.txn(batch).await.map(drop)?;
            }
        }
        Ok(listed.revision)
    }

    /// Like [`Self::commit_without_receipt`], and adds the receipt of the running request.
    pub(super) async fn commit(&self, txn: Txn) -> Result<bool, Failure> {
        let Ok(Some(request)) = UNCOMMITTED.try_with(Cell::get) else {
            return self.commit_without_receipt(txn).await;
        };
        if self
            .commit_without_receipt(with_receipt(txn, request))
            .await?
        {
            UNCOMMITTED.with(Cell::take);
            return Ok(true);
        }
        match self.store.get(&keys::receipt(request)).await? {
            Some(_) => Err(Failure::new(
                Code::OutcomeUnknown,
                "another attempt of this request was faster",
            )),
            None => Ok(false),
        }
    }

    /// Whether a request has a receipt. If so, its change may be acknowledged when this returns.
    async fn confirm_receipt(&self, request: u64) -> Result<bool, Failure> {
        let Some(receipt) = self.store.get(&keys::receipt(request)).await? else {
            return Ok(false);
        };
        let changed_key = envelope::open(&receipt.key, &receipt.value)?;
        if changed_key.is_empty() {
            return Ok(true);
        }
        // The change may not have reached the mirror, a synchronous standby site or the snapshot. A later
        // transaction in the same group of channels waits for all three, so one value is written again.
        let _ddl = self.take_turn(&self.ddl).await?;
        let mut stored = self
            .store
            .get(&String::from_utf8_lossy(&changed_key))
            .await?;
        if stored.is_none()
            && self
                .snapshot()
                .topology()
                .is_none_or(|it| it.groups.len() == 1)
        {
            stored = self.store.get(&keys::database(DEFAULT_DATABASE)).await?;
        }
        if let Some(stored) = stored {
            let txn = Txn::new().expect_unchanged(&stored.key, Some(&stored));
            if self
                .commit_without_receipt(txn.put(stored.key, stored.value))
                .await?
            {
                return Ok(true);
            }
        }
        Err(Failure::new(
            Code::Conflict,
            "the change is made, but it is not confirmed that all copies have it",
        ))
    }
}

pub(super) fn with_receipt(txn: Txn, request: u64) -> Txn {
    let key = keys::receipt(request);
    let mut changed = txn.puts.iter().map(|(key, _)| key).chain(&txn.deletes);
    let changed_key = changed.find(|key| key.starts_with(keys::CATALOG));
    let value = envelope::seal(&key, changed_key.map_or(&[], String::as_bytes));
    txn.expect(&key, Expect::Absent).put(key, value)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_types::Timestamp;

    use super::*;
    use crate::MemoryStore;

    async fn drop_once(catalog: &Catalog, is_repeat: bool) -> Result<bool, Failure> {
        let change = Box::pin(async { catalog.drop_database("d").await.map(drop) });
        Attempt {
            request: 7,
            is_repeat,
        }
        .scope(catalog.once(change))
        .await
    }

    #[tokio::test]
    async fn an_attempt_that_arrives_after_its_repeat_changes_nothing() {
        for existed in [true, false] {
            let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
                .await
                .unwrap();
            let create = || catalog.create_database("d", Vec::new(), Timestamp(2));
            if existed {
                create().await.unwrap();
            }
            assert!(drop_once(&catalog, true).await.unwrap());
            create().await.unwrap();

            let revision = catalog.forget_receipts(0).await.unwrap();
            assert_eq!(
                drop_once(&catalog, false).await.unwrap_err().code,
                Code::OutcomeUnknown
            );
            assert!(!drop_once(&catalog, true).await.unwrap());
            catalog.snapshot().database("d").unwrap();

            catalog.forget_receipts(revision).await.unwrap();
            assert_eq!(catalog.store.range(keys::RECEIPTS).await.unwrap().items, []);
        }
    }
}
