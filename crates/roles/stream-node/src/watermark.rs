//! The highest timestamp at which a read may have been answered, kept across restarts.
//!
//! A read at a timestamp promises that no record will get that timestamp or a lower one. The
//! timestamps of records are in the log, where a restart finds them, but those of reads are
//! nowhere. So before a read above the log's last timestamp is answered, a ceiling at or above the
//! read's timestamp is stored. It is stored some way ahead, so that this is rarely necessary. An
//! owner that starts gives only timestamps above the ceiling, whatever its clock says.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_meta::keys;
use holdfast_types::{Failure, Timestamp};

use crate::claim::{self, Claim};

/// How far ahead of the clock the ceiling is stored. Counting from a read that is itself ahead
/// would push write timestamps further with every take-over.
const AHEAD_MS: u64 = 2_000;
/// How far above a read the ceiling is stored at least, so that a client whose clock is ahead does
/// not cost a write for every read.
const ABOVE_READ_MS: u64 = 20;

/// The ceiling of one channel.
pub(crate) struct Watermark {
    claim: Claim,
    stored: AtomicU64,
    storing: tokio::sync::Mutex<()>,
}

impl Watermark {
    /// Reads the ceiling that earlier owners left.
    pub(crate) async fn open(claim: Claim) -> Result<Self, Failure> {
        let ceiling = claim::read(claim.store(), &keys::channel_ceiling(claim.channel()))
            .await?
            .map_or(0, u64::from_le_bytes);
        Ok(Self {
            claim,
            stored: AtomicU64::new(ceiling),
            storing: tokio::sync::Mutex::default(),
        })
    }

    /// Reads may have been answered up to this timestamp.
    pub(crate) fn ceiling(&self) -> Timestamp {
        Timestamp(self.stored.load(Ordering::SeqCst))
    }

    /// Makes sure that no later owner gives a record the timestamp `ts` or a lower one.
    ///
    /// # Errors
    /// The metadata store refuses the ceiling, or the channel has another owner. The read must not
    /// be answered then.
    pub(crate) async fn cover(&self, ts: Timestamp, now_ms: u64) -> Result<(), Failure> {
        if ts <= self.ceiling() {
            return Ok(());
        }
        let _one_at_a_time = self.storing.lock().await;
        if ts <= self.ceiling() {
            return Ok(());
        }
        let ahead = ts.unix_ms().min(now_ms) + AHEAD_MS;
        let ceiling = Timestamp::from_unix_ms(ahead.max(ts.unix_ms() + ABOVE_READ_MS));
        let key = keys::channel_ceiling(self.claim.channel());
        self.claim.put(key, &ceiling.0.to_le_bytes()).await?;
        self.stored.store(ceiling.0, Ordering::SeqCst);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_meta::{MemoryStore, MetaStore, Txn, TxnOutcome, envelope};
    use holdfast_types::{ChannelId, Code};

    use super::*;

    const CHANNEL: ChannelId = ChannelId(3);

    async fn claimed(meta: &Arc<dyn MetaStore>) -> Result<Watermark, Failure> {
        let (claim, _) = Claim::take(meta, CHANNEL, "test").await.unwrap();
        Watermark::open(claim).await
    }

    #[tokio::test]
    async fn later_owners_know_what_was_covered_and_earlier_ones_are_fenced() {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let first = claimed(&meta).await.unwrap();
        assert_eq!(first.ceiling(), Timestamp::ZERO);
        let read = Timestamp::from_unix_ms(1_000).next();
        first.cover(read, 1_000).await.unwrap();
        first
            .cover(Timestamp::from_unix_ms(900), 1_000)
            .await
            .unwrap();
        let second = claimed(&meta).await.unwrap();
        assert!(second.ceiling() >= read);
        let late = Timestamp::from_unix_ms(60_000);
        let fenced = first.cover(late, 1_000).await.unwrap_err();
        assert_eq!(fenced.code, Code::NotOwner);
        second.cover(late, 1_000).await.unwrap();
        assert!(claimed(&meta).await.unwrap().ceiling() >= late);
    }

    #[tokio::test]
    async fn the_leads_of_quick_take_overs_do_not_add_up() {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        for now_ms in [1_000, 1_100, 1_200] {
            let owner = claimed(&meta).await.unwrap();
            let read = owner.ceiling().next().max(Timestamp::from_unix_ms(now_ms));
            owner.cover(read, now_ms).await.unwrap();
            assert_eq!(owner.ceiling().unix_ms(), now_ms + AHEAD_MS);
        }
    }

    #[tokio::test]
    async fn a_damaged_ceiling_is_refused() {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let key = keys::channel_ceiling(CHANNEL);
        let short = envelope::seal(&key, &[0; 7]);
        let stored = meta.txn(Txn::new().put(key, short)).await.unwrap();
        assert!(matches!(stored, TxnOutcome::Done { .. }));
        let Err(damaged) = claimed(&meta).await else {
            panic!("it was taken");
        };
        assert_eq!(damaged.code, Code::Corrupt, "{damaged}");
    }
}
