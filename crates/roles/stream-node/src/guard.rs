//! What else writes and Strong reads must wait for at a server with several regions.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_node_api::{stream_node::LaterTerm, write::WriteAck};
use holdfast_runtime::Shutdown;
use holdfast_types::{ChannelId, Code, Failure, Lsn, ShardId, Timestamp};
use parking_lot::Mutex;

use crate::channel::{Applied, Channel};

/// Pause after the records of earlier owners could not be confirmed.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);

/// The position and the timestamp up to which this site may acknowledge a channel's records.
#[derive(Default)]
pub(crate) struct Confirmed(Mutex<(Lsn, Timestamp)>);

impl Confirmed {
    fn advance(&self, to: Applied) {
        let mut upto = self.0.lock();
        *upto = (upto.0.max(to.lsn), upto.1.max(to.ts));
    }
}

/// Decides whether this site may acknowledge. It is asked only if there is another site.
#[async_trait]
pub trait WriteGuard: Send + Sync {
    /// Waits until a write may begin, and returns the term of the channel.
    ///
    /// # Errors
    /// `Unavailable`.
    async fn admit(&self, channel: ChannelId) -> Result<u64, Failure>;

    /// Waits until the records up to `lsn`, which are durable here, may be acknowledged.
    ///
    /// # Errors
    /// `OutcomeUnknown`.
    async fn acknowledge(&self, channel: ChannelId, term: u64, lsn: Lsn) -> Result<(), Failure>;

    /// Whether acknowledgements on this channel wait for a standby site, as long as that site is
    /// reachable.
    fn is_synchronous(&self, channel: ChannelId) -> bool;

    /// Waits while standby sites copy the files of these segments, which a record is about to name.
    /// A site that is away or makes no progress is not waited for. Cancel safe.
    async fn send_ahead(&self, channel: ChannelId, segments: &[Bytes]);

    /// Makes sure that no other site has taken the channel over by itself.
    ///
    /// # Errors
    /// `Unavailable`.
    async fn check_current(&self, channel: ChannelId) -> Result<(), Failure>;

    /// Whether this process has no lease for a channel, and can't reach the site that grants
    /// leases.
    fn is_cut_off(&self, channel: ChannelId) -> bool;

    /// Stops acknowledging writes of terms before `later`.
    fn fence(&self, later: &LaterTerm);
}

impl Channel {
    /// The guard, if there is another site.
    pub(crate) fn guard(&self) -> Option<&Arc<dyn WriteGuard>> {
        let guard = self.node.guard.get()?;
        let snapshot = self.node.components.catalog.snapshot();
        snapshot.topology().is_some().then_some(guard)
    }

    /// Waits until a client's write may begin, and returns the term to pass to
    /// [`Self::acknowledge`].
    pub(crate) async fn admit(&self) -> Result<Option<u64>, Failure> {
        match self.guard() {
            Some(guard) => guard.admit(self.id).await.map(Some),
            None => Ok(None),
        }
    }

    /// Waits until a write may be acknowledged. It waits for all that is applied, so it covers the
    /// first attempt of a repeated request too, whichever owner has logged that.
    pub(crate) async fn acknowledge(
        &self,
        term: Option<u64>,
        ack: WriteAck,
    ) -> Result<WriteAck, Failure> {
        if let Some((term, guard)) = term.zip(self.node.guard.get()) {
            // A repeated request may be answered a moment before its record counts as applied.
            let applied = self.applied_from(ack.ts).await;
            guard.acknowledge(self.id, term, applied.lsn).await?;
            self.confirmed.advance(applied);
        } else {
            self.confirmed.advance(self.applied());
        }
        Ok(ack)
    }

    /// Whether a read of a shard at `ts` may see a write that a synchronous standby site lacks.
    /// Writes are applied before that site confirms them, and a failover would lose an unconfirmed
    /// write.
    pub(crate) fn may_show_unconfirmed(&self, shard: ShardId, ts: Timestamp) -> bool {
        if self.synchronous_guard().is_none() {
            return false;
        }
        let (lsn, confirmed) = *self.confirmed.0.lock();
        ts > confirmed
            && self
                .state
                .shard(shard)
                .is_some_and(|it| it.last_change() > lsn)
    }

    /// Waits until all that is applied could be acknowledged.
    ///
    /// # Errors
    /// `Unavailable`.
    pub(crate) async fn confirm_applied(&self) -> Result<(), Failure> {
        let applied = self.applied();
        if let Some(guard) = self.synchronous_guard() {
            let confirming = guard.acknowledge(self.id, self.term(), applied.lsn);
            confirming.await.map_err(|why| {
                let problem = format!(
                    "a Strong read must wait until the standby site has the last write ({}); or read with the consistency level Bounded",
                    why.message
                );
                Failure::new(Code::Unavailable, problem)
            })?;
        }
        self.confirmed.advance(applied);
        Ok(())
    }

    /// Confirms the records of earlier owners now, because the standby site may be away by the first
    /// read.
    pub(crate) async fn confirm_inherited(self: Arc<Self>, shutdown: Shutdown) {
        let confirming = async {
            // A standalone server gets its guard after it has opened its channels.
            let has_sites = self.node.components.catalog.snapshot().topology().is_some();
            while (has_sites && self.node.guard.get().is_none())
                || self.confirm_applied().await.is_err()
            {
                tokio::time::sleep(CONFIRM_PAUSE).await;
            }
        };
        shutdown.token().run_until_cancelled(confirming).await;
    }

    fn synchronous_guard(&self) -> Option<&Arc<dyn WriteGuard>> {
        self.guard()
            .filter(|guard| !self.is_followed() && guard.is_synchronous(self.id))
    }
}
