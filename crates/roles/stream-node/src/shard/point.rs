//! What a read point says about one shard.

use holdfast_node_api::read::ShardPoint;
use holdfast_types::{Lsn, ManifestVersion, ShardId, Timestamp};

use crate::channel_state::ChannelState;

impl ChannelState {
    /// The point of a read at `at`, all of whose records are applied.
    pub(crate) fn shard_point(&self, id: ShardId, lsn: Lsn, at: Timestamp) -> ShardPoint {
        let none = ManifestVersion(0);
        let (oldest, newest, flushed_in) =
            self.shard(id).map_or((none, none, Some(none)), |shard| {
                let state = shard.state.read();
                let flushed_in = state.frozen.iter().try_fold(state.oldest, |all, frozen| {
                    Some(all.max(frozen.flushed_in?.0))
                });
                // A read of a locked shard, or from before a forgotten truncation, must come here to
                // be refused.
                let is_flushed = state.locked.is_none()
                    && state.growing.is_empty()
                    && state.forgotten_truncation <= Some(at);
                (
                    state.oldest,
                    state.newest,
                    flushed_in.filter(|_| is_flushed),
                )
            });
        ShardPoint {
            shard: id.index,
            lsn,
            oldest,
            newest,
            flushed_in,
        }
    }
}
