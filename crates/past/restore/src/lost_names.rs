//! Tells the owners of channels that a collection has lost a name, before the change is acknowledged.
//! They then refuse the writes of a proxy that still takes the name for that collection.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::try_join_all;
use holdfast_meta::{Catalog, Channels};
use holdfast_node_api::StreamNode;
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Timestamp};

use crate::Components;

/// The pause of a job after an owner has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Tells the owners of channels about names that have moved.
pub struct LostNames {
    catalog: Arc<Catalog>,
    channels: Channels,
    streams: Arc<dyn StreamNode>,
}

impl LostNames {
    pub(crate) fn new(parts: &Components) -> Self {
        Self {
            catalog: Arc::clone(&parts.catalog),
            channels: parts.channels.clone(),
            streams: Arc::clone(&parts.streams),
        }
    }

    /// Returns when the owners of a collection's channels have the catalog of this process. Without a
    /// collection, the owners of all channels must have it. This may wait for a take-over.
    ///
    /// # Errors
    /// `OutcomeUnknown` if an owner does not answer.
    pub async fn announce(&self, id: Option<CollectionId>) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
        let channels = match id.and_then(|id| snapshot.collection_in_any_state(id)) {
            Some(meta) => meta.shards.clone(),
            None => self.channels.now(),
        };
        let channels: BTreeSet<ChannelId> = channels
            .into_iter()
            .filter(|it| snapshot.is_home(*it))
            .collect();
        // Any call waits for the caller's catalog. This one also proves that the node is still the owner.
        let calls: Vec<_> = channels
            .into_iter()
            .map(|it| self.streams.point_of_channel(it, Timestamp::ZERO))
            .collect();
        try_join_all(calls).await.map(drop).map_err(|failure| {
            Failure::new(
                Code::OutcomeUnknown,
                format!(
                    "the change is made, but the owner of a channel may not know it yet: {failure}"
                ),
            )
        })
    }

    /// Like [`Self::announce`] for a job, which waits for as long as it takes.
    pub(crate) async fn wait_until_announced(&self, id: CollectionId) {
        while let Err(error) = self.announce(Some(id)).await {
            tracing::warn!(collection = %id, %error, "a restore waits for the owners of the collection that it replaces");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
