//! Executes the [plan](crate::plan) as members and owners change.

use std::{sync::Arc, time::Duration};

use holdfast_members::{Members, OperatorOverrides, OverridesWatch, Owners};
use holdfast_meta::Channels;
use holdfast_runtime::Shutdown;
use holdfast_types::ChannelId;
use tokio::time::{Instant, MissedTickBehavior};

use crate::{
    StreamNodeService,
    channel::StopReason,
    plan::{Assignment, plan},
    supervisor::{Status, Target},
};

/// Time between two checks when nothing changes.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// A free channel is taken only after the list of members has not changed for this long, so that
/// nodes that start together each take their own. A standby does not wait for this when the
/// log-nodes report that the owner has failed.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Minimum time between two take-overs from healthy owners.
const REBALANCE_EVERY: Duration = Duration::from_secs(3);

impl StreamNodeService {
    /// Owns the channels that the plan gives to this node and is standby for others, until
    /// shutdown. The node must have the same name in the channels' epochs and in the list of
    /// members.
    ///
    /// The channels of a member that is [leaving](holdfast_members::Member::leaving) are taken over
    /// by others: see [`Self::handed_over`].
    pub async fn run(
        self: Arc<Self>,
        mut members: Members,
        mut owners: Owners,
        mut overrides: OverridesWatch,
        channels: Channels,
        shutdown: Shutdown,
    ) {
        let mut tick = tokio::time::interval(CHECK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut changed_at = Instant::now();
        let mut listed = Vec::new();
        let mut last_rebalance: Option<Instant> = None;
        loop {
            // Entries also change with each failed probe, which must not delay a take-over.
            let now: Vec<_> = members
                .now()
                .iter()
                .map(|it| (it.incarnation, it.leaving))
                .collect();
            if now != listed {
                listed = now;
                changed_at = Instant::now();
            }
            let is_settled = changed_at.elapsed() >= SETTLED_AFTER;
            let may_rebalance = last_rebalance.is_none_or(|at| at.elapsed() >= REBALANCE_EVERY);
            let overridden = overrides.now();
            if self.reconcile(
                &members,
                &owners,
                &overridden,
                &channels.now(),
                is_settled,
                may_rebalance,
            ) {
                last_rebalance = Some(Instant::now());
            }
            tokio::select! {
                () = shutdown.triggered() => return,
                () = members.changed() => {}
                () = owners.changed() => {}
                () = overrides.changed() => {}
                _ = tick.tick() => {}
            }
        }
    }

    /// Compares the plan with the present state once. Returns whether a channel is taken from a
    /// healthy owner.
    fn reconcile(
        &self,
        members: &Members,
        owners: &Owners,
        overridden: &OperatorOverrides,
        channels: &[ChannelId],
        is_settled: bool,
        mut may_rebalance: bool,
    ) -> bool {
        let members = members.now();
        let owners = owners.now();
        let me = self.name();
        let mut rebalanced = false;
        for (id, assignment) in plan(&members, channels, &owners, &overridden.owners, me) {
            let supervisor = self.supervisor(id, None);
            if let (Some(owned), Some(owner)) = (supervisor.owned(), owners.get(&id))
                && owner.epoch > owned.channel.epoch
                && &*owner.node != me
            {
                // Another node has claimed the channel, which this one would otherwise notice only
                // with its next write. An earlier epoch is an outdated entry, and a later one of
                // this node is its own attempt to reopen the channel.
                owned.channel.stop_writes(StopReason::Fenced);
            }
            // When an owner fails, only the planned nodes replace it. A leaving node must not get
            // the channel.
            supervisor.may_take_over(assignment != Assignment::Nothing);
            // An owner continues until another node takes over, and a take-over in progress is not
            // stopped.
            if supervisor.target() == Target::Owner {
                continue;
            }
            let is_hot = matches!(*supervisor.status().borrow(), Status::Hot);
            let has_lost = owners
                .get(&id)
                .is_some_and(|o| supervisor.has_lost(o.epoch));
            let readiness = Readiness {
                has_lost,
                is_settled,
                is_hot,
                may_rebalance,
            };
            let target = target_for(assignment, readiness);
            let is_rebalance = assignment == Assignment::TakeOver { is_urgent: false };
            if is_rebalance && target == Target::Owner {
                may_rebalance = false;
                rebalanced = true;
            }
            supervisor.set_target(target);
        }
        rebalanced
    }

    /// Waits until this node owns no channel. False if `deadline` came first. The node must be
    /// listed as [leaving](holdfast_members::Member::leaving), and another one must be there to
    /// take over.
    pub async fn handed_over(&self, deadline: Duration) -> bool {
        let handed_over = async {
            for supervisor in self.supervisors() {
                let mut status = supervisor.status();
                // This can't fail: `supervisor` holds the sender.
                drop(status.wait_for(|s| !matches!(s, Status::Owner)).await);
            }
        };
        tokio::time::timeout(deadline, handed_over).await.is_ok()
    }
}

/// What decides whether a node acts on its assignment now.
#[derive(Clone, Copy)]
struct Readiness {
    /// The list of owners still shows an epoch that another node has taken from this one.
    has_lost: bool,
    /// The list of members has not changed for [`SETTLED_AFTER`].
    is_settled: bool,
    /// This node has the channel's state in memory.
    is_hot: bool,
    /// This node has taken no channel from a healthy owner for [`REBALANCE_EVERY`].
    may_rebalance: bool,
}

/// The role that a node should have for a channel that it does not own.
fn target_for(assignment: Assignment, readiness: Readiness) -> Target {
    let Readiness {
        has_lost,
        is_settled,
        is_hot,
        may_rebalance,
    } = readiness;
    match assignment {
        // The assignment comes from an outdated list of owners, and would take the channel back
        // from the node that has just taken it.
        _ if has_lost => Target::Standby,
        // Of nodes that start together, the first would otherwise take every channel.
        Assignment::Own if is_settled => Target::Owner,
        // A cold node would stop the owner's writes for as long as it loads the channel.
        Assignment::TakeOver { is_urgent: true } if is_hot => Target::Owner,
        // Each take-over pauses a channel's writes. Those that can wait come one at a time.
        Assignment::TakeOver { is_urgent: false } if is_hot && may_rebalance => Target::Owner,
        // A node that has to wait follows the log meanwhile, which makes it hot.
        Assignment::Own | Assignment::TakeOver { .. } | Assignment::StandBy => Target::Standby,
        Assignment::Nothing => Target::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_claims_a_channel_only_when_it_is_ready() {
        use Target::{Nothing, Owner, Standby};
        let ready = Readiness {
            has_lost: false,
            is_settled: true,
            is_hot: true,
            may_rebalance: true,
        };
        let lost = Readiness {
            has_lost: true,
            ..ready
        };
        let unsettled = Readiness {
            is_settled: false,
            ..ready
        };
        let cold = Readiness {
            is_hot: false,
            ..ready
        };
        let too_soon = Readiness {
            may_rebalance: false,
            ..ready
        };
        let own = Assignment::Own;
        let urgent = Assignment::TakeOver { is_urgent: true };
        let rebalance = Assignment::TakeOver { is_urgent: false };
        let rows = [
            ("free", own, ready, Owner),
            ("free, cold", own, cold, Owner),
            ("free, members change", own, unsettled, Standby),
            ("just lost", own, lost, Standby),
            ("urgent", urgent, ready, Owner),
            ("urgent, cold", urgent, cold, Standby),
            ("urgent, after another", urgent, too_soon, Owner),
            ("rebalance", rebalance, ready, Owner),
            ("rebalance, cold", rebalance, cold, Standby),
            ("rebalance, after another", rebalance, too_soon, Standby),
            ("second choice", Assignment::StandBy, ready, Standby),
            ("no choice", Assignment::Nothing, ready, Nothing),
        ];
        for (name, assignment, readiness, expected) in rows {
            assert_eq!(target_for(assignment, readiness), expected, "{name}");
        }
    }
}
