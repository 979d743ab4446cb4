//! One log: timestamps, appending, applying in order, and points to read at.
//!
//! A record gets its timestamp and its position in one critical section, so both have the same
//! order. One task applies the records in log order, each only after the log has it on disk, and a
//! write is answered after that. So the timestamp of the last applied record is at or above that of
//! every acknowledged write, and every record with that timestamp or a lower one is applied. That
//! is the point a strong read needs, and it does not have to wait for it.
//!
//! | module        | what it knows                                             |
//! |---------------|-----------------------------------------------------------|
//! | `preparing`   | requests to encoded records, before they wait for a turn  |
//! | `sequencing`  | the critical section: timestamps and positions in the log |
//! | `holds`       | keeps rows out of a namespace while it is being dropped   |
//! | `applying`    | durable records to the shards, in log order               |
//! | `read_points` | the points at which reads see everything they must        |
//! | `leases`      | lets proxies reuse a point while nothing is written       |
//! | `covering`    | keeps later owners above the timestamp of an exact read   |
//! | `following`   | a channel whose primary is at another site                |
//! | `health`      | whether the channel could take a write                    |

mod applying;
mod covering;
mod following;
mod health;
mod holds;
mod leases;
mod preparing;
mod read_points;
mod sequencing;

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use holdfast_runtime::{MemoryKind, key_turns::KeyTurns};
use holdfast_types::{ChannelId, Code, Epoch, Failure, Lsn, Timestamp};
use holdfast_wal::WalWriter;
use tokio::sync::{Semaphore, mpsc, watch};

pub use self::following::PrimarySite;
pub(crate) use self::following::SiteRole;
use self::{
    following::Following, health::Symptoms, holds::Holds, leases::Leases, sequencing::Sequencer,
};
use crate::{
    archiver::Backlog,
    channel_state::{ChannelState, StateAt},
    checkpoint::{Checkpoint, CheckpointPosition},
    claim::Claim,
    guard::Confirmed,
    node::Node,
    recent_keys::RecentKeys,
    watermark::Watermark,
};

/// Bytes per permit of the in-flight semaphore.
const PERMIT_BYTES: u64 = 1 << 10;

/// How far the channel has been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    /// Position of the last applied record.
    pub(crate) lsn: Lsn,
    /// Every record with this timestamp or a lower one is applied.
    pub(crate) ts: Timestamp,
    /// The number of records from this process that were applied or refused.
    sequence: u64,
}

/// Why a channel takes no more writes.
#[derive(Clone, Debug)]
pub(crate) enum StopReason {
    /// Another owner took the channel over.
    Fenced,
    /// The log failed. Records that were in flight may or may not be in it.
    LogFailed(Failure),
    /// This site's role for the channel has changed.
    Outdated,
    /// A record in the log could not be applied, so the state in memory can't be used.
    Broken(Failure),
}

/// One log that this node owns, and the shards on it.
pub(crate) struct Channel {
    pub(crate) id: ChannelId,
    pub(crate) epoch: Epoch,
    role: SiteRole,
    /// The state of following the primary site. `None` if this site is the primary.
    following: Option<Following>,
    pub(crate) node: Arc<Node>,
    pub(crate) state: Arc<ChannelState>,
    pub(crate) claim: Claim,
    watermark: Watermark,
    pub(crate) checkpoint: Checkpoint,
    /// The records that are not archived yet; `None` if the archive is turned off.
    pub(crate) backlog: Option<Arc<Backlog>>,
    pub(crate) key_turns: Arc<KeyTurns>,
    pub(crate) leases: Leases,
    sequencer: Mutex<Sequencer>,
    writer: Box<dyn WalWriter>,
    /// Held while a write waits for free space in the log's queue and uses it, so that no other
    /// write takes it first.
    turn: tokio::sync::Mutex<()>,
    /// Set when nothing is applied any more: reads at newer points would miss a durable record.
    broken: OnceLock<Failure>,
    /// Set when a record may or may not be in the log: reads above the applied position may miss
    /// it.
    undecided: OnceLock<Failure>,
    /// Why the channel takes no more writes, once it has stopped.
    stopped: watch::Sender<Option<StopReason>>,
    inflight: Arc<Semaphore>,
    applied: watch::Sender<Applied>,
    attempts: AtomicU32,
    pub(crate) confirmed: Confirmed,
    pub(crate) symptoms: Symptoms,
}

/// What a channel is opened with.
pub(crate) struct ChannelParts {
    /// The state after the last record of the log.
    pub(crate) state_at: StateAt,
    pub(crate) role: SiteRole,
    pub(crate) claim: Claim,
    pub(crate) watermark: Watermark,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) writer: Box<dyn WalWriter>,
}

impl Channel {
    /// Opens the channel for writes, and starts the task that applies them.
    pub(crate) fn start(parts: ChannelParts) -> (Arc<Self>, tokio::task::JoinHandle<()>) {
        let ChannelParts {
            state_at: StateAt {
                state, position, ..
            },
            role,
            claim,
            watermark,
            checkpoint,
            writer,
        } = parts;
        let node = Arc::clone(&state.node);
        let (queue, pending) = mpsc::unbounded_channel();
        // Not the clock's last timestamp: a later owner continues above the timestamps in the log,
        // but does not know those that this node's clock has seen elsewhere.
        let ts = state.last_ts();
        let permits = usize::try_from(node.options.inflight_bytes_max / PERMIT_BYTES)
            .unwrap_or(Semaphore::MAX_PERMITS)
            .min(Semaphore::MAX_PERMITS);
        // Track keys from the start. Otherwise the first delete by filter would be refused as a
        // possible conflict, repeatedly while writes with earlier timestamps are in flight, and
        // would eventually be split.
        let mut recent = RecentKeys::idle(&node.components.budget);
        recent.track_after(ts);
        let channel = Arc::new(Self {
            id: state.id,
            epoch: claim.epoch(),
            role,
            following: (!role.is_home).then(|| Following::new(position)),
            backlog: node.options.archive.then(|| Backlog::new(&node, position)),
            node,
            state,
            claim,
            watermark,
            checkpoint,
            key_turns: Arc::default(),
            leases: Leases::default(),
            sequencer: Mutex::new(Sequencer {
                recent,
                issued: 0,
                underway: HashMap::new(),
                holds: Holds::default(),
                queue,
                failed: None,
            }),
            writer,
            turn: tokio::sync::Mutex::default(),
            broken: OnceLock::new(),
            undecided: OnceLock::new(),
            stopped: watch::Sender::new(None),
            inflight: Arc::new(Semaphore::new(permits)),
            applied: watch::Sender::new(Applied {
                lsn: position,
                ts,
                sequence: 0,
            }),
            attempts: AtomicU32::new(0),
            confirmed: Confirmed::default(),
            symptoms: Symptoms::default(),
        });
        let applier = if role.is_home {
            tokio::spawn(Arc::clone(&channel).apply_all(pending))
        } else {
            tokio::spawn(Arc::clone(&channel).apply_followed())
        };
        (channel, applier)
    }

    /// How far the channel has been applied.
    pub(crate) fn applied(&self) -> Applied {
        *self.applied.borrow()
    }

    /// Waits until the record with this timestamp counts as applied.
    pub(crate) async fn applied_from(&self, ts: Timestamp) -> Applied {
        let mut applied = self.applied.subscribe();
        // This can't fail: `self` holds the sender.
        drop(applied.wait_for(|applied| applied.ts >= ts).await);
        self.applied()
    }

    /// The position up to which a restart needs nothing of the log.
    pub(crate) fn checkpoint_position(&self) -> CheckpointPosition {
        if self.state.damage.is_any() {
            return CheckpointPosition::default();
        }
        // Read this first: what is applied meanwhile comes after it, whatever the shards report.
        let Applied { lsn, ts, .. } = self.applied();
        let first = self.state.first_unflushed();
        let first = first.unwrap_or(lsn.next()).min(lsn.next());
        let first = first.min(self.state.not_needed_for_retries(lsn).next());
        CheckpointPosition {
            lsn: Lsn(first.0 - 1),
            ts,
        }
    }

    /// Waits until the channel takes no more writes, and returns the reason.
    pub(crate) async fn stopped(&self) -> StopReason {
        let mut stopped = self.stopped.subscribe();
        let found = stopped.wait_for(Option::is_some).await;
        let found = found.ok().and_then(|reason| reason.clone());
        found.expect("`self` holds the sender, and the wait was for `Some`")
    }

    /// Stops accepting writes. If the channel is already stopped, the earlier reason is kept.
    pub(crate) fn stop_writes(&self, reason: StopReason) {
        let failure = match &reason {
            StopReason::Fenced => Failure::new(
                Code::NotOwner,
                format!("channel {} was taken over by another node", self.id),
            ),
            StopReason::LogFailed(failure) => Failure::new(
                Code::Unavailable,
                format!(
                    "channel {}: writes are closed until its log is open again ({failure})",
                    self.id
                ),
            ),
            StopReason::Outdated => Failure::new(
                Code::NotPrimary,
                format!("channel {} has another primary site: try again", self.id),
            ),
            StopReason::Broken(failure) => failure.clone(),
        };
        let mut sequencer = self.lock_sequencer();
        sequencer.failed.get_or_insert(failure);
        drop(sequencer);
        self.stopped.send_if_modified(|stopped| {
            let first = stopped.is_none();
            if first {
                *stopped = Some(reason);
            }
            first
        });
    }

    /// Whether new rows take so much of their memory that some must be flushed.
    pub(crate) fn memory_is_short(&self) -> bool {
        // Other kinds of memory, such as deletes of flushed rows, may leave less than the full
        // share.
        let budget = &self.node.components.budget;
        let room = budget.available(MemoryKind::Growing);
        budget.used(MemoryKind::Growing) > room / 10 * 7
    }

    /// Returns a new attempt number, which makes an object's name unique.
    pub(crate) fn next_attempt(&self) -> u32 {
        self.attempts.fetch_add(1, Ordering::Relaxed)
    }

    /// Takes no more writes, and waits until those in flight have an outcome. False if `deadline`
    /// came first.
    pub(crate) async fn close(&self, deadline: Duration) -> bool {
        let barrier = {
            let mut sequencer = self.lock_sequencer();
            sequencer.failed.get_or_insert_with(|| {
                Failure::new(Code::Unavailable, "the server is shutting down")
            });
            sequencer.issued
        };
        let mut applied = self.applied.subscribe();
        tokio::time::timeout(deadline, applied.wait_for(|a| a.sequence >= barrier))
            .await
            .is_ok_and(|r| r.is_ok())
    }

    /// Waits until every pending write has an outcome, and returns the state in memory if it is
    /// still usable.
    pub(crate) async fn retire(&self, deadline: Duration) -> Option<StateAt> {
        let mut decided = self.close(deadline).await;
        if let Some(following) = &self.following {
            decided &= tokio::time::timeout(deadline, following.ended())
                .await
                .is_ok();
        }
        (decided && self.broken.get().is_none())
            .then(|| StateAt::upto(Arc::clone(&self.state), self.applied().lsn))
    }
}

#[cfg(test)]
mod tests;
