//! Keeps one channel in the role that this node should have for it: owner, standby, or neither.
//!
//! ```text
//!             take over                  another owner's claim
//!   standby ---------------> owner --------------------------------> standby
//!      ^                      |  the log failed: take over again, unless another node did
//!      '----------------------'
//! ```
//! The state in memory is passed on from one role to the next. After a channel was taken away, or a
//! take-over failed, this node does not retry unless it is told to. One exception: the owner has
//! failed, and this node is ready to replace it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_meta::keys;
use holdfast_runtime::{Backoff, Shutdown};
use holdfast_types::{ChannelId, Code, Epoch, Failure, Lsn};
use parking_lot::RwLock;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
};

use crate::{
    archiver::Archiver,
    channel::{Channel, StopReason},
    channel_state::StateAt,
    flush::Flusher,
    follow::follow,
    node::Node,
    replica::Demand,
    standby_reads::Followed,
    take_over::{Opened, TakeOverFailure, take_over},
};

/// Pause after a failure; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long to wait for the outcome of pending writes when this node releases a channel.
const DECIDE_MAX: Duration = Duration::from_secs(10);

/// The role that a node should have for a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// Neither owner nor standby.
    Nothing,
    /// Follow the log, ready to take over.
    Standby,
    /// Own the channel.
    Owner,
}

/// How far a node has got towards its target role for a channel.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    /// Nothing is in memory, or not enough to take over quickly.
    Cold,
    /// Everything is in memory, except what was written just now.
    Hot,
    /// This node owns the channel.
    Owner,
    /// This node should own the channel and failed to; it retries.
    Failed(Failure),
}

/// A channel that this node owns, with the tasks for it.
pub(crate) struct OwnedChannel {
    pub(crate) channel: Arc<Channel>,
    pub(crate) flusher: Arc<Flusher>,
    /// `None` if the archive is turned off.
    pub(crate) archiver: Option<Arc<Archiver>>,
    /// Wakes the flusher: a segment is full, or memory is short.
    pub(crate) full: Arc<Notify>,
    applier: JoinHandle<()>,
    /// Ends the owner's tasks.
    stop: Shutdown,
}

impl OwnedChannel {
    /// Starts the owner's tasks. They end with `shutdown`, or when this is dropped.
    pub(crate) fn start(opened: Opened, shutdown: &Shutdown) -> Arc<Self> {
        let Opened {
            channel, applier, ..
        } = opened;
        let flusher = Arc::new(Flusher::new(Arc::clone(&channel)));
        let full = Arc::new(Notify::new());
        let stop = shutdown.child();
        drop(shutdown.spawn(Arc::clone(&flusher).run(Arc::clone(&full), stop.clone())));
        drop(shutdown.spawn(Arc::clone(&flusher).run_maintenance(stop.clone())));
        drop(shutdown.spawn(Arc::clone(&flusher).watch_manifests(stop.clone())));
        drop(shutdown.spawn(Arc::clone(&flusher).run_unlocking(stop.clone())));
        drop(shutdown.spawn(Arc::clone(&channel).confirm_inherited(stop.clone())));
        let archiver = Archiver::new(&channel);
        if let Some(archiver) = &archiver {
            drop(shutdown.spawn(Arc::clone(archiver).run(stop.clone())));
        }
        Arc::new(Self {
            channel,
            flusher,
            archiver,
            full,
            applier,
            stop,
        })
    }
}

impl Drop for OwnedChannel {
    fn drop(&mut self) {
        self.stop.trigger();
        // The task holds the channel, and the channel holds the sender of the task's queue, so the
        // task would never end on its own.
        self.applier.abort();
    }
}

/// The role and the progress of a node for one channel.
#[derive(Clone, Debug)]
pub struct ChannelStatus {
    /// The channel.
    pub channel: ChannelId,
    /// The node's role.
    pub role: ChannelRole,
    /// Position of the last log record that is in the node's memory.
    pub applied: Lsn,
    /// For how long the oldest record that is not archived has been waiting. `None` unless the node
    /// owns the channel and archives it.
    pub archive_lag: Option<Duration>,
}

/// The role of a node for a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelRole {
    /// The node owns the channel, with this epoch.
    Owner(Epoch),
    /// The node is the standby, and could take over at once.
    Hot,
    /// The node should be standby or owner, and is not ready yet.
    Cold,
}

/// Keeps one channel in its target role.
pub(crate) struct ChannelSupervisor {
    pub(crate) id: ChannelId,
    node: Arc<Node>,
    target: watch::Sender<Target>,
    status: watch::Sender<Status>,
    owned: RwLock<Option<Arc<OwnedChannel>>>,
    /// The last epoch of this node that another owner ended.
    lost_epoch: AtomicU64,
    /// Whether this node may take the channel over without being told, when the owner seems to have
    /// failed.
    may_take_over: AtomicBool,
    /// Position up to which the log was last followed.
    followed: AtomicU64,
    /// The state that serves reads while this node is the standby or a replica, and while it takes
    /// over.
    pub(crate) readable: watch::Sender<Option<Followed>>,
    /// Whether this node is read as a replica.
    pub(crate) demand: Demand,
    /// This is the only stream-node: no other could own the channel, or tell this one to.
    is_only_node: bool,
}

impl ChannelSupervisor {
    /// Creates a supervisor that starts as the owner if `owned` is given, which only a sole
    /// stream-node does, and idle otherwise. [`Self::run`] does the rest.
    pub(crate) fn new(
        id: ChannelId,
        node: &Arc<Node>,
        owned: Option<Arc<OwnedChannel>>,
    ) -> Arc<Self> {
        let is_only_node = owned.is_some();
        let (target, status) = match &owned {
            Some(_) => (Target::Owner, Status::Owner),
            None => (Target::Nothing, Status::Cold),
        };
        Arc::new(Self {
            id,
            node: Arc::clone(node),
            target: watch::Sender::new(target),
            status: watch::Sender::new(status),
            owned: RwLock::new(owned),
            lost_epoch: AtomicU64::new(0),
            may_take_over: AtomicBool::new(false),
            followed: AtomicU64::new(0),
            readable: watch::Sender::new(None),
            demand: Demand::default(),
            is_only_node,
        })
    }

    /// The channel, while this node owns it.
    pub(crate) fn owned(&self) -> Option<Arc<OwnedChannel>> {
        self.owned.read().clone()
    }

    /// Waits while the channel is still open for an earlier role of this site.
    pub(crate) async fn site_role_settled(&self) {
        let mut status = self.status();
        while self
            .owned()
            .is_some_and(|owned| owned.channel.is_outdated())
        {
            // This can't fail: `self` holds the sender.
            drop(status.changed().await);
        }
    }

    /// Sets the role that this node should have from now on.
    pub(crate) fn set_target(&self, target: Target) {
        if target == Target::Owner && self.target() != Target::Owner {
            // An earlier failure says nothing about this attempt.
            self.status.send_if_modified(|status| {
                let has_failed = matches!(status, Status::Failed(_));
                if has_failed {
                    *status = Status::Cold;
                }
                has_failed
            });
        }
        self.target.send_if_modified(|current| {
            let changed = *current != target;
            *current = target;
            changed
        });
    }

    /// Sets whether this node may take the channel over without being told, when the owner seems to
    /// have failed.
    pub(crate) fn may_take_over(&self, may: bool) {
        self.may_take_over.store(may, Ordering::Relaxed);
    }

    /// Whether another owner ended this epoch, or a later one, of this node.
    pub(crate) fn has_lost(&self, epoch: Epoch) -> bool {
        epoch.0 <= self.lost_epoch.load(Ordering::SeqCst)
    }

    /// The role that this node should have.
    pub(crate) fn target(&self) -> Target {
        *self.target.borrow()
    }

    /// Subscribes to the channel's status.
    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Role and progress of this node; `None` if it neither owns nor follows the channel.
    pub(crate) fn channel_status(&self) -> Option<ChannelStatus> {
        let owned = self.owned();
        let backlog = owned.as_ref().and_then(|o| o.channel.backlog.as_ref());
        let archive_lag = backlog.map(|backlog| backlog.lag());
        let (role, applied) = match (owned, &*self.status.borrow()) {
            (Some(owned), _) => {
                let channel = &owned.channel;
                (ChannelRole::Owner(channel.epoch), channel.applied().lsn)
            }
            (None, status) => {
                let role = match status {
                    Status::Hot => ChannelRole::Hot,
                    Status::Cold | Status::Owner | Status::Failed(_) => ChannelRole::Cold,
                };
                (role, Lsn(self.followed.load(Ordering::Relaxed)))
            }
        };
        let has_role = matches!(role, ChannelRole::Owner(_)) || self.target() != Target::Nothing;
        has_role.then_some(ChannelStatus {
            channel: self.id,
            role,
            applied,
            archive_lag,
        })
    }

    /// Works towards the target role until shutdown.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let mut held = None;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while !shutdown.is_triggered() {
            let done = match self.target() {
                Target::Nothing => {
                    self.status.send_replace(Status::Cold);
                    let has_role = self.until(&shutdown, |target| target != Target::Nothing);
                    Box::pin(self.follow_on_demand(&self.node, &mut held, has_role)).await
                }
                Target::Standby => self.follow(&mut held, &shutdown).await,
                Target::Owner => self.own(&mut held, &shutdown).await,
            };
            if done.is_err() {
                self.readable.send_replace(None);
            }
            match done {
                Ok(()) => backoff.reset(),
                // Another node was quicker.
                Err(failure) if failure.code == Code::NotOwner => {
                    tracing::info!(
                        channel = %self.id, error = %failure,
                        "another node owns the channel; this node is its standby"
                    );
                }
                Err(failure) => {
                    let pause = backoff.next_pause();
                    tracing::warn!(
                        channel = %self.id, error = %failure, again_in = ?pause,
                        "owning or following the channel failed; trying again after a pause"
                    );
                    let before = self.target();
                    let pausing = self.until(&shutdown, |target| target != before);
                    drop(tokio::time::timeout(pause, pausing).await);
                }
            }
        }
    }

    /// Waits until the target role satisfies `reached`, or for shutdown.
    async fn until(&self, shutdown: &Shutdown, reached: impl Fn(Target) -> bool) {
        let mut targets = self.target.subscribe();
        tokio::select! {
            () = shutdown.triggered() => {}
            // This can't fail: `self` holds the sender.
            target = targets.wait_for(|target| reached(*target)) => drop(target),
        }
    }

    async fn follow(&self, held: &mut Option<StateAt>, shutdown: &Shutdown) -> Result<(), Failure> {
        let stop = async {
            tokio::select! {
                () = self.until(shutdown, |target| target != Target::Standby) => {}
                epoch = self.owner_failed() => {
                    tracing::info!(
                        channel = %self.id, %epoch,
                        "the owner of the channel sends no more heartbeats; taking over"
                    );
                    self.set_target(Target::Owner);
                }
            }
        };
        let reached = |followed: Followed| {
            self.followed.store(followed.lsn.0, Ordering::Relaxed);
            self.readable.send_replace(Some(followed));
        };
        let caught_up = || drop(self.status.send_replace(Status::Hot));
        let followed = follow(self.id, &self.node, held, reached, caught_up, stop).await;
        if followed.is_err() {
            self.status.send_replace(Status::Cold);
        }
        followed
    }

    /// Waits until the owner seems to have failed and no other node has replaced it, while
    /// everything is in memory here.
    async fn owner_failed(&self) -> Epoch {
        let components = &self.node.components;
        let key = keys::channel_epoch(self.id);
        loop {
            let failed = components.wal.writer_lost(self.id).await;
            let is_ready = matches!(*self.status.borrow(), Status::Hot);
            // A lost writer is only a hint. A cold node that acted on it would stop an owner that
            // may be alive, for as long as it loads the channel.
            if !is_ready || !self.may_take_over.load(Ordering::Relaxed) {
                continue;
            }
            match holdfast_meta::current_epoch(&*components.meta, &key).await {
                // With a later epoch, another node has replaced the failed owner already, and would
                // be fenced. A claim of this process is from its own failed attempt, which only the
                // plan repeats.
                Ok(Some(claim)) if claim.epoch == failed && claim.owner != self.node.owner => {
                    return failed;
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(
                        channel = %self.id, %error,
                        "the owner of the channel sends no more heartbeats, but the metadata \
                         store is needed to take over and fails"
                    );
                }
            }
        }
    }

    /// Owns the channel until this node loses or releases it.
    async fn own(&self, held: &mut Option<StateAt>, shutdown: &Shutdown) -> Result<(), Failure> {
        let owned = match self.owned() {
            Some(owned) => owned,
            None => match take_over(self.id, &self.node, held).await {
                Ok(opened) => self.publish(opened, shutdown),
                Err(TakeOverFailure { failure, .. }) => {
                    self.status.send_replace(Status::Failed(failure.clone()));
                    // By the time that another attempt could succeed, another node may have the
                    // channel.
                    if !self.is_only_node {
                        self.set_target(Target::Standby);
                    }
                    return Err(failure);
                }
            },
        };
        let reason = tokio::select! {
            () = self.until(shutdown, |target| target != Target::Owner) => StopReason::Fenced,
            reason = owned.channel.stopped() => reason,
            () = owned.channel.outdated() => StopReason::Outdated,
            why = Box::pin(owned.channel.state.damage.repaired(&self.node.components.manifests)) => {
                // The channel is opened again, as after a failure of its log.
                owned.channel.stop_writes(StopReason::LogFailed(why));
                owned.channel.stopped().await
            }
        };
        if shutdown.is_triggered() {
            return Ok(());
        }
        match reason {
            StopReason::Fenced => {
                owned.channel.stop_writes(StopReason::Fenced);
                self.unpublish();
                self.target.send_if_modified(|target| {
                    let was_taken = *target == Target::Owner;
                    if was_taken {
                        let epoch = owned.channel.epoch.0;
                        self.lost_epoch.store(epoch, Ordering::SeqCst);
                        *target = Target::Standby;
                    }
                    was_taken
                });
                *held = owned.channel.retire(DECIDE_MAX).await;
                Ok(())
            }
            StopReason::Broken(failure) => {
                self.unpublish();
                self.step_down_if_replaced(&owned).await?;
                Err(failure)
            }
            StopReason::LogFailed(failure) => {
                self.status.send_replace(Status::Failed(failure));
                self.reopen(&owned, held, shutdown).await
            }
            StopReason::Outdated => {
                owned.channel.stop_writes(StopReason::Outdated);
                self.reopen(&owned, held, shutdown).await
            }
        }
    }

    /// Opens the channel with a new epoch after its log failed, or for another role of this site.
    /// Until then reads are answered from memory.
    async fn reopen(
        &self,
        owned: &Arc<OwnedChannel>,
        held: &mut Option<StateAt>,
        shutdown: &Shutdown,
    ) -> Result<(), Failure> {
        self.step_down_if_replaced(owned).await?;
        *held = owned.channel.retire(DECIDE_MAX).await;
        // Discard a state that lacks the records of damaged shards, which may have been repaired.
        held.take_if(|held| held.state.damage.is_any());
        if self.target() != Target::Owner {
            return Ok(());
        }
        match take_over(self.id, &self.node, held).await {
            Ok(opened) => {
                self.publish(opened, shutdown);
                Ok(())
            }
            Err(TakeOverFailure {
                failure,
                claim,
                is_final,
            }) => {
                if let Some(later) = claim {
                    // The rows in memory can still be flushed.
                    owned.channel.claim.continue_as(&later);
                }
                if is_final {
                    tracing::error!(
                        channel = %self.id, error = %failure,
                        "the log takes no more writes until the server is restarted: check the \
                         disk of the log"
                    );
                    self.until(shutdown, |target| target != Target::Owner).await;
                    self.unpublish();
                    return Ok(());
                }
                Err(failure)
            }
        }
    }

    /// Becomes standby if another node has taken the channel.
    async fn step_down_if_replaced(&self, owned: &OwnedChannel) -> Result<(), Failure> {
        if !owned.channel.claim.is_current().await? {
            owned.channel.stop_writes(StopReason::Fenced);
            let epoch = owned.channel.epoch.0;
            self.lost_epoch.store(epoch, Ordering::SeqCst);
            self.unpublish();
            self.set_target(Target::Standby);
        }
        Ok(())
    }

    fn publish(&self, opened: Opened, shutdown: &Shutdown) -> Arc<OwnedChannel> {
        let owned = OwnedChannel::start(opened, shutdown);
        *self.owned.write() = Some(Arc::clone(&owned));
        self.readable.send_replace(None);
        self.status.send_replace(Status::Owner);
        owned
    }

    fn unpublish(&self) {
        if let Some(owned) = self.owned.write().take() {
            owned.stop.trigger();
        }
        self.status.send_replace(Status::Cold);
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{Txn, claim_epoch, current_epoch};

    use super::*;
    use crate::testing::{CHANNEL, node};

    #[tokio::test]
    async fn a_broken_channel_is_not_taken_back_from_its_next_owner() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(&dir).await;
        let shutdown = Shutdown::new();
        let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
        let owned = OwnedChannel::start(opened, &shutdown);
        let supervisor = ChannelSupervisor::new(CHANNEL, &node, Some(Arc::clone(&owned)));
        let meta = &*node.components.meta;
        let key = keys::channel_epoch(CHANNEL);
        claim_epoch(meta, &key, "another").await.unwrap();
        let broken = Failure::new(Code::Unavailable, "the test");
        owned.channel.stop_writes(StopReason::Broken(broken));
        let running = tokio::spawn(Arc::clone(&supervisor).run(shutdown.clone()));
        let mut status = supervisor.status();
        let is_standby = status.wait_for(|status| matches!(status, Status::Hot));
        let is_standby = tokio::time::timeout(Duration::from_secs(60), is_standby).await;
        let owner = current_epoch(meta, &key).await.unwrap().unwrap().owner;
        assert_eq!(owner, "another");
        assert!(is_standby.unwrap().is_ok());
        shutdown.trigger();
        running.await.unwrap();
    }

    #[tokio::test]
    async fn the_only_node_reopens_a_broken_channel_until_it_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(&dir).await;
        let shutdown = Shutdown::new();
        let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
        let owned = OwnedChannel::start(opened, &shutdown);
        let supervisor = ChannelSupervisor::new(CHANNEL, &node, Some(Arc::clone(&owned)));
        let checkpoint = keys::channel_checkpoint(CHANNEL);
        let damage = Txn::new().put(checkpoint.clone(), "damaged".into());
        node.components.meta.txn(damage).await.map(drop).unwrap();
        let broken = Failure::new(Code::Unavailable, "the test");
        owned.channel.stop_writes(StopReason::Broken(broken));
        let running = tokio::spawn(Arc::clone(&supervisor).run(shutdown.clone()));
        let mut status = supervisor.status();
        let wait = Duration::from_secs(60);
        let failed = status.wait_for(|status| matches!(status, Status::Failed(_)));
        assert!(tokio::time::timeout(wait, failed).await.unwrap().is_ok());
        let repair = Txn::new().delete(checkpoint);
        node.components.meta.txn(repair).await.map(drop).unwrap();
        let owns = status.wait_for(|status| matches!(status, Status::Owner));
        assert!(tokio::time::timeout(wait, owns).await.unwrap().is_ok());
        shutdown.trigger();
        running.await.unwrap();
    }
}
