//! Epochs of a channel's writer. Each is claimed by one compare-and-set.

use bytes::Bytes;
use holdfast_types::Epoch;

use crate::{
    MetaError, MetaStore, Txn, TxnOutcome,
    codec::{self, EpochClaim},
};

/// A claimed epoch. It is valid until another process claims a higher one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedEpoch {
    /// The epoch.
    pub epoch: Epoch,
    /// The revision of the key for as long as the claim is valid.
    pub revision: u64,
    /// The claim before this one.
    pub before: Option<EpochClaim>,
}

/// Claims the next epoch at `key` for `owner`, and returns only the epoch: see [`claim`].
///
/// # Errors
/// As [`claim`].
pub async fn claim_epoch(
    store: &dyn MetaStore,
    key: &str,
    owner: &str,
) -> Result<Epoch, MetaError> {
    Ok(claim(store, key, owner).await?.epoch)
}

/// Claims the next epoch at `key` for `owner`. Several callers get different epochs. The highest
/// one wins wherever epochs are enforced.
///
/// # Errors
/// Any error of the store. After [`MetaError::OutcomeUnknown`] an epoch may have been used up,
/// which does no harm.
pub async fn claim(
    store: &dyn MetaStore,
    key: &str,
    owner: &str,
) -> Result<ClaimedEpoch, MetaError> {
    claim_from(store, key, owner, Epoch(0)).await
}

/// Like [`claim`], with no epoch below `lowest`.
///
/// # Errors
/// As [`claim`].
pub async fn claim_from(
    store: &dyn MetaStore,
    key: &str,
    owner: &str,
    lowest: Epoch,
) -> Result<ClaimedEpoch, MetaError> {
    loop {
        let read = store.get(key).await?;
        let before = match &read {
            Some(found) => Some(codec::decode::<EpochClaim>(key, &found.value)?),
            None => None,
        };
        let last = before.as_ref().map_or(0, |claim| claim.epoch.0);
        let Some(next) = last.checked_add(1) else {
            return Err(MetaError::damaged(key, "the last epoch is taken"));
        };
        let claim = EpochClaim {
            epoch: Epoch(next).max(lowest),
            owner: owner.to_owned(),
        };
        let txn = Txn::new()
            .expect_unchanged(key, read.as_ref())
            .put(key, codec::encode(key, &claim)?);
        // A failed compare means that another caller got an epoch, so there is always progress.
        if let TxnOutcome::Done { revision } = store.txn(txn).await? {
            return Ok(ClaimedEpoch {
                epoch: claim.epoch,
                revision,
                before,
            });
        }
    }
}

/// Returns the value to store at `key` so that the next claim gets an epoch above `epoch`.
///
/// # Errors
/// [`MetaError::Refused`] if it is too large.
pub fn claim_value(key: &str, epoch: Epoch, owner: &str) -> Result<Bytes, MetaError> {
    let owner = owner.to_owned();
    codec::encode(key, &EpochClaim { epoch, owner })
}

/// The last claim at `key`.
///
/// # Errors
/// Any error of the store, and [`MetaError::Damaged`].
pub async fn current_epoch(
    store: &dyn MetaStore,
    key: &str,
) -> Result<Option<EpochClaim>, MetaError> {
    match store.get(key).await? {
        Some(found) => read(key, &found.value).map(Some),
        None => Ok(None),
    }
}

/// Decodes the claim that is stored at a key.
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn read(key: &str, value: &Bytes) -> Result<EpochClaim, MetaError> {
    codec::decode(key, value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryStore, contract};

    #[tokio::test]
    async fn each_claim_is_one_higher_and_names_its_owner() {
        let store = MemoryStore::new();
        assert_eq!(current_epoch(&store, "e").await.unwrap(), None);
        for n in 1..=3 {
            let owner = format!("node-{n}");
            let epoch = claim_epoch(&store, "e", &owner).await.unwrap();
            assert_eq!(epoch, Epoch(n));
            let current = current_epoch(&store, "e").await.unwrap();
            assert_eq!(current, Some(EpochClaim { epoch, owner }));
        }
        let taken = claim(&store, "e", "later").await.unwrap();
        assert_eq!(taken.before.unwrap().owner, "node-3");
        let found = store.get("e").await.unwrap().unwrap();
        assert_eq!(found.mod_revision, taken.revision);
        assert_eq!(claim_epoch(&store, "f", "x").await.unwrap(), Epoch(1));
    }

    #[tokio::test]
    async fn a_damaged_claim_is_refused_and_not_written_over() {
        let store = MemoryStore::new();
        contract::put(&store, "e", "rubbish").await.unwrap();
        let error = claim_epoch(&store, "e", "x").await.unwrap_err();
        assert!(matches!(error, MetaError::Damaged { .. }), "{error}");
        assert_eq!(store.get("e").await.unwrap().unwrap().value, "rubbish");
    }
}
