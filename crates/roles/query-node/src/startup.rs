//! What a starting node must still load before it can answer for its segments. Until then other
//! nodes are asked.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use holdfast_members::MemberRole;
use holdfast_types::{ChannelId, Code};
use parking_lot::Mutex;

use crate::{
    node::Node,
    shard::{Phase, ServedShard},
};

/// A log that delivers nothing for this long is not waited for any more: other nodes can't read it
/// either.
const SILENT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of shards that the status message names.
const NAMED_MAX: usize = 3;

/// The shards that were to be served when the node started.
#[derive(Default)]
pub(crate) struct Startup(Mutex<Remaining>);

#[derive(Default)]
struct Remaining {
    shards: Vec<StartingShard>,
    /// Logs that are not waited for any more.
    silent: BTreeSet<ChannelId>,
}

struct StartingShard {
    shard: Arc<ServedShard>,
    /// The number of batches that the shard's log had delivered at the last check, and since when
    /// it is unchanged.
    last_progress: Option<(u64, Duration)>,
}

/// What a starting shard waits for.
enum WaitsFor {
    Nothing,
    Segments,
    Log,
    /// The shard can answer, but only from the bucket until its warm-up ends.
    WarmUp,
}

impl StartingShard {
    fn waits_for(&self) -> WaitsFor {
        if self.shard.released.is_cancelled() {
            return WaitsFor::Nothing;
        }
        match &*self.shard.phase.borrow() {
            // The shard stays in this state until an operator repairs it, and is reported as
            // damaged.
            Phase::Failed(failure) if failure.code == Code::Corrupt => WaitsFor::Nothing,
            Phase::Failed(failure) if failure.code == Code::Locked => WaitsFor::Nothing,
            Phase::Loading | Phase::Failed(_) => WaitsFor::Segments,
            Phase::Serving if self.shard.applied.has_caught_up() => {
                let warm_up = self.shard.warm_up.lock();
                let is_refused = warm_up
                    .failure
                    .as_ref()
                    .is_some_and(|f| matches!(f.code, Code::Corrupt | Code::Locked));
                if warm_up.is_pending && !is_refused {
                    WaitsFor::WarmUp
                } else {
                    WaitsFor::Nothing
                }
            }
            Phase::Serving => WaitsFor::Log,
        }
    }

    /// Whether the shard's log has delivered nothing for too long.
    fn is_silent(&mut self, batches_delivered: u64, now: Duration) -> bool {
        match self.last_progress {
            Some((before, since)) if before == batches_delivered => {
                now.saturating_sub(since) >= SILENT_MAX
            }
            _ => {
                self.last_progress = Some((batches_delivered, now));
                false
            }
        }
    }
}

impl Startup {
    pub(crate) fn track(&self, shards: impl Iterator<Item = Arc<ServedShard>>) {
        let shards = shards.map(|shard| StartingShard {
            shard,
            last_progress: None,
        });
        self.0.lock().shards = shards.collect();
    }
}

impl Node {
    /// Describes what is left to load. `None` forever once everything was loaded.
    pub(crate) fn startup_work_left(&self) -> Option<String> {
        let now = self.components.clock.monotonic();
        let mut left = self.startup.0.lock();
        let Remaining { shards, silent } = &mut *left;
        let mut waiting = Vec::new();
        // Without peers, do not wait for the warm-up: slow answers are better than none.
        let has_peers = self.membership.as_ref().is_some_and(|membership| {
            let nodes = membership.members.of(MemberRole::QueryNode);
            nodes.iter().any(|other| other.node != membership.me.node)
        });
        shards.retain_mut(|starting| {
            let channel = starting.shard.channel;
            let what = match starting.waits_for() {
                WaitsFor::Nothing => return false,
                WaitsFor::WarmUp if !has_peers => return false,
                WaitsFor::Segments | WaitsFor::WarmUp => "is opening its segments".to_owned(),
                WaitsFor::Log if starting.is_silent(self.batches_delivered(channel), now) => {
                    silent.insert(channel);
                    return false;
                }
                WaitsFor::Log => format!("is reading the log of channel {channel}"),
            };
            waiting.push(format!("shard {} {what}", starting.shard.id));
            true
        });
        let count = waiting.len();
        waiting.truncate(NAMED_MAX);
        let named = waiting.join(", ");
        match count.saturating_sub(NAMED_MAX) {
            _ if count == 0 => None,
            0 => Some(named),
            more => Some(format!("{named}, and {more} more")),
        }
    }

    /// The logs that could not be read when this node started, so that it did not wait for them.
    pub(crate) fn unreadable_logs(&self) -> Vec<ChannelId> {
        self.startup.0.lock().silent.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_runtime::MemoryBudget;
    use holdfast_types::{CollectionId, Failure, Lsn, ShardId};
    use tokio::sync::watch;

    use super::*;

    fn starting() -> StartingShard {
        let id = ShardId {
            collection: CollectionId(1),
            index: 0,
        };
        let budget = MemoryBudget::new(1 << 20);
        StartingShard {
            shard: Arc::new(ServedShard::new(
                id,
                ChannelId(0),
                &budget,
                &Default::default(),
            )),
            last_progress: None,
        }
    }

    #[test]
    fn a_shard_has_started_when_it_has_segments_and_log_or_never_will() {
        let new = starting();
        assert!(matches!(new.waits_for(), WaitsFor::Segments));
        new.shard.phase.send_replace(Phase::Serving);
        assert!(matches!(new.waits_for(), WaitsFor::Log));
        new.shard
            .applied
            .follow(watch::Sender::new(Lsn(0)).subscribe());
        assert!(matches!(new.waits_for(), WaitsFor::Nothing));
        let fails = |code| Phase::Failed(Failure::new(code, "it"));
        new.shard.phase.send_replace(fails(Code::Unavailable));
        assert!(matches!(new.waits_for(), WaitsFor::Segments));
        new.shard.phase.send_replace(fails(Code::Corrupt));
        assert!(matches!(new.waits_for(), WaitsFor::Nothing));
        let released = starting();
        released.shard.released.cancel();
        assert!(matches!(released.waits_for(), WaitsFor::Nothing));
    }

    #[test]
    fn a_log_is_waited_for_while_it_delivers_something() {
        let mut new = starting();
        let second = Duration::from_secs(1);
        for at in 0..100 {
            assert!(!new.is_silent(u64::from(at / 20), at * second));
        }
        assert!(!new.is_silent(4, 109 * second));
        assert!(new.is_silent(4, 110 * second));
    }
}
