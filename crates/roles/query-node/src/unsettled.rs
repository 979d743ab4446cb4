//! The shards that maintenance has to look at. Idle ones are not among them, so they cost nothing.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_types::ShardId;
use parking_lot::Mutex;

/// Shards in which something has to be opened or closed sooner or later.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unsettled(Arc<Mutex<BTreeSet<ShardId>>>);

impl Unsettled {
    /// Schedules a shard for the next round of maintenance.
    pub(crate) fn add(&self, shard: ShardId) {
        self.0.lock().insert(shard);
    }

    /// The shards for this round. Those that need another are added again.
    pub(crate) fn take(&self) -> BTreeSet<ShardId> {
        std::mem::take(&mut *self.0.lock())
    }
}
