//! Reads that a standby or a [replica](crate::replica) answers.
//!
//! A view names the position of the log that it needs, and a standby that has applied that much has
//! the same rows as the owner. It never waits for long: when it lacks
//! something, it answers `NotOwner`, and the owner is asked.

use std::{sync::Arc, time::Duration};

use holdfast_node_api::read::ShardView;
use holdfast_types::{Code, CollectionId, Failure, Lsn, ManifestVersion, ShardId, Timestamp};
use tokio::time::timeout;

use crate::{channel_state::ChannelState, flush, supervisor::ChannelSupervisor};

/// How long a read waits for a record that the owner has applied.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The state of a channel, with a lower bound on how far its log is applied.
#[derive(Clone)]
pub(crate) struct Followed {
    pub(crate) state: Arc<ChannelState>,
    /// Every record up to here is applied.
    pub(crate) lsn: Lsn,
    /// No record after `lsn` has this timestamp or a lower one. Zero if none is known.
    pub(crate) ts: Timestamp,
}

impl ChannelSupervisor {
    /// What this node has of a collection's channel, as owner or as standby.
    pub(crate) fn applied(&self, collection: CollectionId) -> Result<Followed, Failure> {
        let followed = self.readable.borrow().clone().or_else(|| {
            let channel = &self.owned()?.channel;
            let applied = channel.applied();
            Some(Followed {
                state: Arc::clone(&channel.state),
                lsn: applied.lsn,
                ts: applied.ts,
            })
        });
        let followed = followed.ok_or_else(|| self.refuse("neither owns nor follows it"))?;
        match followed.state.damage.of(collection) {
            Some(damaged) => Err(damaged),
            None => Ok(followed),
        }
    }

    /// The state, once it has what a view needs of one shard.
    pub(crate) async fn state_for(
        &self,
        collection: CollectionId,
        part: &ShardView,
    ) -> Result<Arc<ChannelState>, Failure> {
        let mut readable = self.readable.subscribe();
        let reached = async {
            let reached = readable.wait_for(|f| f.as_ref().is_none_or(|f| f.lsn >= part.lsn));
            reached.await.is_ok()
        };
        // A timeout is fine: the position that was reached is checked below.
        let _in_time = timeout(WAIT_MAX, reached).await;
        let Followed { state, lsn, .. } = self.applied(collection)?;
        if lsn < part.lsn {
            return Err(self.refuse(&format!("is at record {lsn}, not yet at {}", part.lsn)));
        }
        let id = ShardId {
            collection,
            index: part.shard,
        };
        let newest = || {
            state
                .shard(id)
                .map_or(ManifestVersion(0), |shard| shard.versions().1)
        };
        if newest() < part.version && self.demand.is_recent() {
            // This process's query-node has already read the manifest. A restored collection's
            // first manifest is learnt only this way, because it was committed before the
            // collection existed.
            let shard = state.shard_or_empty(id);
            let parts = &state.node.components;
            let learning = flush::learn(&parts.manifests, &shard, part.version, &*parts.clock);
            drop(timeout(WAIT_MAX, Box::pin(learning)).await);
        }
        if newest() < part.version {
            return Err(self.refuse(&format!("has not read manifest {} yet", part.version)));
        }
        Ok(state)
    }

    fn refuse(&self, why: &str) -> Failure {
        let problem = format!("channel {}: this node {why}", self.id);
        Failure::new(Code::NotOwner, problem)
    }
}
