//! What else a write must wait for at a server with several regions.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_node_api::{stream_node::LaterTerm, write::WriteAck};
use holdfast_types::{ChannelId, Failure, Lsn};

use crate::channel::Channel;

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

    /// Waits while standby sites copy the files of these segments, which a record is about to name.
    /// A site that is away or makes no progress is not waited for. Cancel safe.
    async fn send_ahead(&self, channel: ChannelId, segments: &[Bytes]);

    /// Makes sure that no other site has taken the channel over by itself.
    ///
    /// # Errors
    /// `Unavailable`.
    async fn check_current(&self, channel: ChannelId) -> Result<(), Failure>;

    /// Whether this process has no lease for a channel, and does not reach the site that gives them.
    fn is_cut_off(&self, channel: ChannelId) -> bool;

    /// Acknowledges nothing more in a term before this one.
    fn fence(&self, later: &LaterTerm);
}

impl Channel {
    /// The guard, if there is another site.
    pub(crate) fn guard(&self) -> Option<&Arc<dyn WriteGuard>> {
        let guard = self.node.guard.get()?;
        let snapshot = self.node.components.catalog.snapshot();
        snapshot.topology().is_some().then_some(guard)
    }

    /// The term for [`Self::acknowledge`], once a client's write may begin.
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
            let lsn = self.applied_from(ack.ts).await.lsn;
            guard.acknowledge(self.id, term, lsn).await?;
        }
        Ok(ack)
    }
}
