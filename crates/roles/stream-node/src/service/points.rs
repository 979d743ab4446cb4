//! One point to read at, over the channels of a collection that this node owns.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::try_join_all;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    read::{Guarantee, ReadPoint},
    stream_node::Shards,
};
use holdfast_types::{Code, Failure, ShardId};

use super::StreamNodeService;
use crate::supervisor::OwnedChannel;

impl StreamNodeService {
    /// A point that satisfies `guarantee` in these shards, which are on `channels`.
    pub(super) async fn point_in(
        &self,
        meta: &CollectionMeta,
        shards: &Shards,
        channels: &[Arc<OwnedChannel>],
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure> {
        let collection = meta.id;
        let is_followed = channels.iter().any(|owned| owned.channel.is_followed());
        self.check_complete(meta)?;
        // The answer brings the proxy's catalog up to this node's, and so shows it a moved name.
        for owned in channels {
            self.current_names(owned)?;
        }
        if let Guarantee::Exactly(at) = guarantee {
            let catalog = self.node.components.catalog.snapshot();
            catalog.check_complete_at(meta, at)?;
        }
        // Every channel is asked, because each counts its quiet time from the first request.
        let is_leased = guarantee == Guarantee::LEASED && !is_followed && {
            let granted = channels
                .iter()
                .filter(|it| it.channel.leases.grant(collection));
            granted.count() == channels.len()
        };
        let points = channels
            .iter()
            .map(|owned| owned.channel.read_point(guarantee));
        let points = try_join_all(points).await?;
        if matches!(guarantee, Guarantee::Strong) {
            for owned in channels {
                if let Some(guard) = owned.channel.guard() {
                    guard.check_current(owned.channel.id).await?;
                    // The wait above also ends when the term does, and the point then lacks the
                    // next term's writes.
                    if !owned.channel.is_followed() && owned.channel.is_outdated() {
                        let problem = "the primary site has changed: try again";
                        return Err(Failure::new(Code::Unavailable, problem));
                    }
                }
            }
        }
        let mut ts = points.iter().map(|p| p.ts).max().unwrap_or_default();
        if let Guarantee::Exactly(exactly) = guarantee {
            ts = exactly;
        } else if is_followed && matches!(guarantee, Guarantee::AtLeast(_)) {
            let catalog = self.node.components.catalog.snapshot();
            ts = catalog.followed_timestamp(meta, points.iter().map(|point| point.ts));
        } else if channels.len() > 1 {
            for owned in channels {
                owned.channel.close_timestamp(ts).await?;
            }
        }
        let strong_at = match guarantee {
            Guarantee::Strong => Some(ts),
            // The second round of a Strong read over several owners.
            Guarantee::Issued(ts) => Some(ts),
            Guarantee::AtLeast(_) | Guarantee::Exactly(_) => None,
        };
        let mut unconfirmed = BTreeMap::new();
        let mut shard_points = Vec::with_capacity(meta.shards.len());
        for (index, id) in Self::requested(meta, shards) {
            let channel = &self.owned_channel(id)?.channel;
            let shard = ShardId { collection, index };
            shard_points.push(channel.state.shard_point(shard, channel.applied().lsn, ts));
            if strong_at.is_some_and(|ts| channel.may_show_unconfirmed(shard, ts)) {
                unconfirmed.insert(id, Arc::clone(channel));
            }
        }
        if !unconfirmed.is_empty() {
            let confirming: Vec<_> = unconfirmed
                .values()
                .map(|it| it.confirm_applied())
                .collect();
            try_join_all(confirming).await?;
        }
        Ok(ReadPoint {
            ts,
            shards: shard_points,
            is_leased,
        })
    }

    /// Refuses a collection whose files have not all arrived from the primary site.
    pub(super) fn check_complete(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        let catalog = self.node.components.catalog.snapshot();
        catalog.check_complete(meta)
    }
}
