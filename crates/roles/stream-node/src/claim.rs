//! What the owner of a channel keeps in the metadata store. An owner can't change it after a later
//! one has claimed the channel.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use holdfast_meta::{
    Compare, EpochClaim, Expect, MetaError, MetaStore, Txn, TxnOutcome, envelope, keys,
};
use holdfast_types::{ChannelId, Code, Epoch, Failure};

/// The claim of one owner to a channel.
#[derive(Clone)]
pub(crate) struct Claim {
    meta: Arc<dyn MetaStore>,
    channel: ChannelId,
    epoch: Epoch,
    /// Metadata revision of the claim. Clones share it.
    revision: Arc<AtomicU64>,
    /// The revision of the last change before the claim that took a name from a collection. The
    /// coordinator tells this owner of later ones.
    pub(crate) name_moved: u64,
}

impl Claim {
    /// Claims the channel's next epoch. Also returns the claim before it.
    pub(crate) async fn take(
        meta: &Arc<dyn MetaStore>,
        channel: ChannelId,
        owner: &str,
    ) -> Result<(Self, Option<EpochClaim>), Failure> {
        Self::take_from(meta, channel, owner, Epoch(0)).await
    }

    /// Like [`Self::take`], with no epoch below `lowest`.
    pub(crate) async fn take_from(
        meta: &Arc<dyn MetaStore>,
        channel: ChannelId,
        owner: &str,
        lowest: Epoch,
    ) -> Result<(Self, Option<EpochClaim>), Failure> {
        let key = keys::channel_epoch(channel);
        let taken = holdfast_meta::claim_from(&**meta, &key, owner, lowest).await?;
        let claim = Self {
            meta: Arc::clone(meta),
            channel,
            epoch: taken.epoch,
            revision: Arc::new(AtomicU64::new(taken.revision)),
            name_moved: 0,
        };
        Ok((claim, taken.before))
    }

    /// Reads [`Self::name_moved`]. This must come after the claim, and before the first write.
    pub(crate) async fn read_last_move(&mut self) -> Result<(), Failure> {
        let found = self.meta.get(keys::NAME_MOVED).await?;
        self.name_moved = found.map_or(0, |it| it.mod_revision);
        Ok(())
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// A condition for transactions: no other owner has claimed the channel since.
    pub(crate) fn unchanged(&self) -> Compare {
        Compare {
            key: keys::channel_epoch(self.channel),
            expect: Expect::Revision(self.revision.load(Ordering::SeqCst)),
        }
    }

    /// Continues with the revision of a later claim of this process.
    pub(crate) fn continue_as(&self, later: &Self) {
        let revision = later.revision.load(Ordering::SeqCst);
        self.revision.store(revision, Ordering::SeqCst);
    }

    /// Whether no other owner has claimed the channel since.
    pub(crate) async fn is_current(&self) -> Result<bool, Failure> {
        let found = self.meta.get(&keys::channel_epoch(self.channel)).await?;
        let revision = self.revision.load(Ordering::SeqCst);
        Ok(found.is_some_and(|found| found.mod_revision == revision))
    }

    pub(crate) fn channel(&self) -> ChannelId {
        self.channel
    }

    pub(crate) fn store(&self) -> &dyn MetaStore {
        &*self.meta
    }

    /// Stores a value.
    ///
    /// # Errors
    /// The metadata store refuses it, or the channel has another owner.
    pub(crate) async fn put(&self, key: String, value: &[u8]) -> Result<(), Failure> {
        let value = envelope::seal(&key, value);
        let mut txn = Txn::new().put(key, value);
        txn.compares.push(self.unchanged());
        match self.meta.txn(txn).await? {
            TxnOutcome::Done { .. } => Ok(()),
            TxnOutcome::Failed => Err(Failure::new(
                Code::NotOwner,
                format!("channel {} was taken over by another node", self.channel),
            )),
        }
    }
}

/// The `N` bytes under a key, whichever owner stored them.
pub(crate) async fn read<const N: usize>(
    meta: &dyn MetaStore,
    key: &str,
) -> Result<Option<[u8; N]>, Failure> {
    match meta.get(key).await? {
        Some(found) => Ok(Some(decode(key, &found.value)?)),
        None => Ok(None),
    }
}

/// The `N` bytes in the value of a key.
pub(crate) fn decode<const N: usize>(key: &str, value: &Bytes) -> Result<[u8; N], Failure> {
    let payload = envelope::open(key, value)?;
    let bytes = payload
        .as_ref()
        .try_into()
        .map_err(|_| MetaError::Damaged {
            what: key.to_owned(),
            problem: format!("it has {N} bytes, not {}", payload.len()),
        })?;
    Ok(bytes)
}
