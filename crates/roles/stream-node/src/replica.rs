//! Follows a channel only for reads, in a process with a query-node.
//!
//! A replica has the same state as a standby, but never takes over. The state is a cache: it is built
//! when a read asks for it, and dropped when reads end or memory is short. Without it, the channel's
//! owner answers.

use std::{pin::pin, sync::Arc, time::Duration};

use holdfast_runtime::MemoryKind;
use holdfast_types::Failure;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::{channel_state::StateAt, follow::follow, node::Node, supervisor::ChannelSupervisor};

/// A channel is followed for this long after the last read of its fresh rows.
const UNREAD_MAX: Duration = Duration::from_secs(300);
/// After memory was short, the channel is not followed for this long.
const MEMORY_PAUSE: Duration = Duration::from_secs(30);
/// Maximum time between two checks of demand and memory.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// When a channel was last read.
#[derive(Default)]
pub(crate) struct Demand {
    last_read: Mutex<Option<Instant>>,
    read: Notify,
}

impl Demand {
    pub(crate) fn record(&self) {
        *self.last_read.lock() = Some(Instant::now());
        self.read.notify_one();
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.last_read
            .lock()
            .is_some_and(|at| at.elapsed() < UNREAD_MAX)
    }
}

impl ChannelSupervisor {
    /// Follows the channel while it is read, until `stop` completes. A state that is left in `held`
    /// saves a new standby the replay.
    pub(crate) async fn follow_on_demand(
        &self,
        node: &Arc<Node>,
        held: &mut Option<StateAt>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let mut stop = pin!(stop);
        if self.demand.is_recent() && has_spare_memory(node) {
            let mut applied = self.readable.subscribe();
            let until = async {
                while self.demand.is_recent() && has_spare_memory(node) {
                    tokio::select! {
                        () = &mut stop => return,
                        _ = timeout(CHECK_EVERY, applied.changed()) => {}
                    }
                }
            };
            let reached = |followed| drop(self.readable.send_replace(Some(followed)));
            return follow(self.id, node, held, reached, || (), until).await;
        }
        let had_state = held.take().is_some();
        self.readable.send_replace(None);
        if self.demand.is_recent() {
            if had_state {
                tracing::warn!(
                    channel = %self.id,
                    "this replica has no memory for the channel's fresh rows, so stream-nodes \
                     answer for them; raise memory_budget"
                );
            }
            drop(timeout(MEMORY_PAUSE, stop).await);
        } else {
            tokio::select! {
                () = stop => {}
                () = self.demand.read.notified() => {}
            }
        }
        Ok(())
    }
}

/// Whether a replica may keep its state. It gives up its memory before an owner in the same process
/// would have to flush, or a standby to wait.
fn has_spare_memory(node: &Node) -> bool {
    let budget = &node.components.budget;
    budget.used(MemoryKind::Growing) < budget.available(MemoryKind::Growing) / 2
}
