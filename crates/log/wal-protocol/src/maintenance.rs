//! What log-nodes do for sealed segments: which ones lack copies, who uploads them, who gets a new
//! copy, and what may be trimmed.

mod assignment;
mod retention;
mod segment_repair;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_types::{ChannelId, LogSegment, Lsn};

use crate::{
    copies::{Copies, CopyHolder, StorageId},
    meta::{LogView, LostDisk, NodeRegistration, NodeState, SegmentDescriptor, SegmentState},
    place::{CopyRule, place, score},
    rules::{Rule, kept},
};

pub use assignment::TaskAssignment;
pub use retention::{LocalCopy, LocalRetention, droppable, is_orphaned_upload};
pub use segment_repair::{
    SegmentRepair, SegmentRepairAction, SegmentRepairEvent, SegmentRepairOptions,
};

/// Time without progress after which the next holder in line uploads a segment.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Time without contact after which a node's copies count as lost, unless its disk was declared
/// lost earlier.
pub const LOSS_GRACE: Duration = Duration::from_secs(30);

/// What is known about the log-nodes and the object storage.
#[derive(Clone, Debug)]
pub struct Health {
    /// The nodes as they registered.
    pub nodes: Vec<NodeRegistration>,
    /// Disks that will not come back.
    pub lost_disks: Vec<LostDisk>,
    /// Since when each unreachable node has been silent, by disk.
    pub silent: BTreeMap<StorageId, Duration>,
    /// Time without contact after which a node's copies count as lost.
    pub loss_grace: Duration,
    /// Copies known to end before their segment does, or to be missing altogether.
    pub short: BTreeSet<(StorageId, ChannelId, LogSegment)>,
    /// Object storage refuses writes, or none is configured.
    pub store_down: bool,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            nodes: Vec::new(),
            lost_disks: Vec::new(),
            silent: BTreeMap::new(),
            loss_grace: LOSS_GRACE,
            short: BTreeSet::new(),
            store_down: false,
        }
    }
}

/// A task for a sealed segment. Segments with the fewest copies come first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentTask {
    /// Upload the segment to object storage. That is safer than any number of copies on disks, and
    /// has to happen anyway.
    Upload {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The segment's descriptor.
        descriptor: SegmentDescriptor,
        /// Holders that are alive and have the whole segment. The first one uploads; the next one
        /// takes over after [`PROGRESS_TIMEOUT`] without progress.
        by: Vec<CopyHolder>,
    },
    /// Copy the segment to another node, then record its new holders.
    Copy {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The segment's descriptor.
        descriptor: SegmentDescriptor,
        /// Holders that are alive and have the whole segment, in the order in which they take over.
        from: Vec<CopyHolder>,
        /// The holders that the segment should have.
        copies: Copies,
    },
    /// No readable copy is left.
    Lost {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
    },
}

impl SegmentTask {
    /// The segment that the task is for.
    #[must_use]
    pub fn segment(&self) -> (ChannelId, LogSegment) {
        match self {
            Self::Upload { log, segment, .. }
            | Self::Copy { log, segment, .. }
            | Self::Lost { log, segment } => (*log, *segment),
        }
    }
}

impl Health {
    /// Whether a holder's copy counts at this moment.
    #[must_use]
    pub fn is_alive(&self, holder: &CopyHolder, now: Duration) -> bool {
        self.answers(holder, now) && self.state(holder) != Some(NodeState::DataLoss)
    }

    /// Whether a holder's disk exists and its node responds.
    fn answers(&self, holder: &CopyHolder, now: Duration) -> bool {
        let is_lost = self.lost_disks.iter().any(|g| g.storage == holder.storage);
        let silent = self
            .silent
            .get(&holder.storage)
            .is_some_and(|since| now.saturating_sub(*since) >= self.loss_grace);
        self.state(holder).is_some() && !is_lost && !silent
    }

    /// Whether a holder's disk failed: it may still be readable, but accepts no writes.
    #[must_use]
    pub fn is_read_only(&self, holder: &CopyHolder) -> bool {
        self.state(holder) == Some(NodeState::ReadOnly)
    }

    fn state(&self, holder: &CopyHolder) -> Option<NodeState> {
        let node = self.nodes.iter().find(|n| n.storage == holder.storage)?;
        Some(node.state)
    }
}

/// The tasks for the sealed segments of these logs, most urgent first.
#[must_use]
pub fn plan(
    logs: &BTreeMap<ChannelId, LogView>,
    health: &Health,
    rule: CopyRule,
    now: Duration,
) -> Vec<SegmentTask> {
    let mut found: Vec<(usize, SegmentTask)> = Vec::new();
    for (log, view) in logs {
        for (segment, descriptor) in &view.segments {
            let SegmentState::Sealed { end } = descriptor.state else {
                continue;
            };
            if end < descriptor.first {
                continue;
            }
            let holders = &descriptor.copies.holders;
            let alive: Vec<CopyHolder> = holders
                .iter()
                .filter(|h| health.is_alive(h, now))
                .cloned()
                .collect();
            let is_short = |h: &CopyHolder| health.short.contains(&(h.storage, *log, *segment));
            let mut whole: Vec<CopyHolder> =
                alive.iter().filter(|h| !is_short(h)).cloned().collect();
            whole.sort_by_cached_key(|h| (uploader_score(*log, *segment, &h.node), h.node.clone()));
            if whole.is_empty() {
                // A disk without authority may still have the whole segment: the metadata says
                // where the segment ends, and each entry has its checksum.
                let found = holders.iter().filter(|h| health.answers(h, now));
                whole = found.filter(|h| !is_short(h)).cloned().collect();
            }
            let copies = whole.len();
            let task = if copies == 0 {
                // Several incomplete copies may add up to the whole segment. The next recovery or
                // an operator can tell; this plan cannot.
                SegmentTask::Lost {
                    log: *log,
                    segment: *segment,
                }
            } else if !health.store_down {
                SegmentTask::Upload {
                    log: *log,
                    segment: *segment,
                    descriptor: descriptor.clone(),
                    by: whole,
                }
            } else {
                // The segment's writer may be configured for more copies than this log-node is.
                let rule = CopyRule {
                    copies: rule.copies.max(holders.len()),
                    ..rule
                };
                // Nodes that are draining or have a failed disk hand over their copies, and remain
                // holders until the new ones have them.
                let stays = |h: &&CopyHolder| health.state(h) == Some(NodeState::ReadWrite);
                let staying: Vec<CopyHolder> = alive.iter().filter(stays).cloned().collect();
                let mut new = if staying.len() < rule.copies {
                    replacement_holders(*log, descriptor, &staying, health, rule, now)
                } else {
                    None
                };
                while let Some(new) = new.as_mut().filter(|new| new.holders.len() < rule.copies) {
                    let zone =
                        |h: &&CopyHolder| new.holders.iter().filter(|n| n.zone == h.zone).count();
                    let leaving = whole
                        .iter()
                        .filter(|h| alive.contains(h) && !new.holders.contains(h));
                    let Some(next) = leaving.min_by_key(zone).cloned() else {
                        break;
                    };
                    new.holders.push(next);
                }
                let Some(new) = new.or_else(|| completed(descriptor, health, &alive, is_short))
                else {
                    continue;
                };
                SegmentTask::Copy {
                    log: *log,
                    segment: *segment,
                    descriptor: descriptor.clone(),
                    from: whole,
                    copies: new,
                }
            };
            found.push((copies, task));
        }
    }
    found.sort_by_key(|(copies, _)| *copies);
    found.into_iter().map(|(_, task)| task).collect()
}

/// The present holders, if one of them has an incomplete copy that can be completed. An incomplete
/// copy on a read-only disk does not count as a copy and delays nothing.
fn completed(
    descriptor: &SegmentDescriptor,
    health: &Health,
    alive: &[CopyHolder],
    is_short: impl Fn(&CopyHolder) -> bool,
) -> Option<Copies> {
    if !alive.iter().any(|h| is_short(h) && !health.is_read_only(h)) {
        return None;
    }
    let mut copies = descriptor.copies.clone();
    let holders = &mut copies.holders;
    holders.retain(|h| !(is_short(h) && health.is_read_only(h)));
    copies.suffice(0..copies.holders.len()).then_some(copies)
}

/// The holders that a segment should have: the live ones, plus replacements for the lost ones.
/// `None` if no node can be added.
#[must_use]
pub fn replacement_holders(
    log: ChannelId,
    descriptor: &SegmentDescriptor,
    alive: &[CopyHolder],
    health: &Health,
    rule: CopyRule,
    now: Duration,
) -> Option<Copies> {
    let mut holders = alive.to_vec();
    while holders.len() < rule.copies {
        let zones: Vec<_> = holders.iter().map(|h| &h.zone).collect();
        let candidates = health.nodes.iter().filter(|n| {
            let as_holder = CopyHolder {
                node: n.node.clone(),
                storage: n.storage,
                zone: n.zone.clone(),
            };
            n.state == NodeState::ReadWrite
                && health.is_alive(&as_holder, now)
                && !holders.iter().any(|h| h.node == n.node)
        });
        // Nodes in zones without a copy come first, then the hash decides, so that the copies of a
        // lost node spread over many others.
        let Some(next) = candidates.min_by_key(|n| {
            (
                zones.iter().filter(|z| ***z == n.zone).count(),
                score(log, &n.node),
            )
        }) else {
            break;
        };
        holders.push(CopyHolder {
            node: next.node.clone(),
            storage: next.storage,
            zone: next.zone.clone(),
        });
    }
    let copies = Copies {
        holders,
        ..descriptor.copies.clone()
    };
    let more = copies.holders.len() > alive.len();
    (more && copies.suffice(0..copies.holders.len())).then_some(copies)
}

fn uploader_score(log: ChannelId, segment: LogSegment, node: &Arc<str>) -> u64 {
    score(log, &format!("{node}/{segment}").into())
}

/// The holder whose turn it is to upload a segment: the first in line, then the next one for every
/// `patience` without progress.
#[must_use]
pub fn uploader(
    by: &[CopyHolder],
    without_progress: Duration,
    patience: Duration,
) -> Option<&CopyHolder> {
    let turns = without_progress.as_millis() / patience.as_millis().max(1);
    let turn = turns % u128::try_from(by.len().max(1)).unwrap_or(1);
    by.get(usize::try_from(turn).ok()?)
}

/// The last segment that may be trimmed when entries up to `released` are not needed any more. Only
/// whole, sealed segments are trimmed.
#[must_use]
pub fn trim_through(view: &LogView, released: Lsn) -> Option<LogSegment> {
    let is_over = |end: Lsn| end <= released || !kept(Rule::TrimWhatIsReleased);
    let ended = view.segments.iter();
    let ended = ended.take_while(|(_, d)| d.end().is_some_and(is_over));
    ended.last().map(|(segment, _)| *segment)
}

/// Whether a new segment would be placed better than the open one: the open one has fewer copies
/// than the rule requires, or the loss of one of them would stop the log, and the nodes allow a
/// better placement.
#[must_use]
pub fn could_improve_placement(
    log: ChannelId,
    copies: &Copies,
    nodes: &[NodeRegistration],
    avoid: &[StorageId],
    rule: CopyRule,
) -> bool {
    let held = copies.holders.len();
    let fragile = !copies.tolerate_any_loss();
    let better = |c: &Copies| {
        c.holders.len() > held || c.holders.len() == held && fragile && c.tolerate_any_loss()
    };
    (held < rule.copies || fragile) && place(log, nodes, avoid, rule).is_ok_and(|c| better(&c))
}

/// Whether a new segment could avoid a holder that accepts no new segments, because it is draining
/// or its disk failed or was given up, without having fewer copies.
#[must_use]
pub fn could_leave_holder(
    log: ChannelId,
    copies: &Copies,
    nodes: &[NodeRegistration],
    avoid: &[StorageId],
    rule: CopyRule,
) -> bool {
    let stays = |holder: &CopyHolder| {
        let mut nodes = nodes.iter();
        nodes.any(|n| n.storage == holder.storage && n.state == NodeState::ReadWrite)
    };
    !copies.holders.iter().all(stays)
        && place(log, nodes, avoid, rule).is_ok_and(|c| c.holders.len() >= copies.holders.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{copies, disk, nodes, segment};

    /// Checks what is planned for a segment on the first three of four nodes: the nodes that may
    /// upload it, or its new holders.
    #[track_caller]
    fn check_plan(change: impl Fn(&mut Health), expect: &str) {
        check_plan_in(&["a", "b", "c", "a"], change, expect);
    }

    /// Like `check_plan`, for a segment on all but the last of the nodes in these zones.
    #[track_caller]
    fn check_plan_in(zones: &[&str], change: impl Fn(&mut Health), expect: &str) {
        let nodes = nodes(zones);
        let ended = SegmentState::Sealed { end: Lsn(9) };
        let mut view = LogView::default();
        let held = segment(1, ended, copies(&nodes[..zones.len() - 1]));
        view.segments.insert(LogSegment(1), held);
        let logs = BTreeMap::from([(ChannelId(1), view)]);
        let mut health = Health {
            nodes,
            ..Health::default()
        };
        change(&mut health);
        let names = |holders: &[CopyHolder]| {
            let mut names: Vec<_> = holders.iter().map(|h| h.node.to_string()).collect();
            names.sort();
            names.join(" ")
        };
        let now = Duration::from_secs(100);
        let planned = plan(&logs, &health, CopyRule::default(), now);
        let planned: Vec<String> = planned
            .iter()
            .map(|task| match task {
                SegmentTask::Upload { by, .. } => format!("upload by {}", names(by)),
                SegmentTask::Copy { from, copies, .. } => {
                    format!("copy from {} to {}", names(from), names(&copies.holders))
                }
                SegmentTask::Lost { .. } => "lost".to_owned(),
            })
            .collect();
        assert_eq!(planned.join("; "), expect);
    }

    #[test]
    fn a_segment_is_uploaded_by_a_holder_or_copied_if_that_is_impossible() {
        let silent = |h: &mut Health, n: u8, since: u64| {
            h.silent.insert(disk(n), Duration::from_secs(since));
        };
        let short = |h: &mut Health, n: u8| {
            let copy = (disk(n), ChannelId(1), LogSegment(1));
            h.short.insert(copy);
        };
        check_plan(|_| {}, "upload by n0 n1 n2");
        check_plan(|h| silent(h, 0, 71), "upload by n0 n1 n2");
        check_plan(|h| silent(h, 0, 70), "upload by n1 n2");
        check_plan(|h| short(h, 1), "upload by n0 n2");
        check_plan(|h| h.store_down = true, "");
        let down = |h: &mut Health| h.store_down = true;
        check_plan(|h| (down(h), silent(h, 0, 71)).0, "");
        check_plan(
            |h| (down(h), silent(h, 0, 70)).0,
            "copy from n1 n2 to n1 n2 n3",
        );
        check_plan(|h| (down(h), short(h, 1)).0, "copy from n0 n2 to n0 n1 n2");
        check_plan(
            |h| (down(h), h.nodes[0].state = NodeState::Drain).0,
            "copy from n0 n1 n2 to n1 n2 n3",
        );
        check_plan(|h| (0..3).for_each(|n| short(h, n)), "lost");
    }

    #[test]
    fn a_segment_gets_back_as_many_copies_as_it_was_written_with() {
        let lose_one = |h: &mut Health| {
            h.store_down = true;
            h.silent.insert(disk(0), Duration::ZERO);
        };
        let zones = ["a", "b", "c", "a", "b", "c"];
        check_plan_in(&zones, lose_one, "copy from n1 n2 n3 n4 to n1 n2 n3 n4 n5");
    }

    /// A failed disk cannot complete its copy, and a disk that lost promises is not a holder. Both
    /// must be replaced by another node.
    #[test]
    fn a_disk_that_failed_or_is_not_trusted_is_replaced() {
        let down = |h: &mut Health, states: &[(usize, NodeState)]| {
            h.store_down = true;
            states
                .iter()
                .for_each(|(n, state)| h.nodes[*n].state = *state);
        };
        let short = |h: &mut Health, n: u8| {
            let copy = (disk(n), ChannelId(1), LogSegment(1));
            h.short.insert(copy);
        };
        let failed = NodeState::ReadOnly;
        let lossy = NodeState::DataLoss;
        let drained = NodeState::Drain;
        check_plan(|h| h.nodes[1].state = failed, "upload by n0 n1 n2");
        check_plan(|h| h.nodes[1].state = lossy, "upload by n0 n2");
        check_plan(
            |h| down(h, &[(1, failed)]),
            "copy from n0 n1 n2 to n0 n2 n3",
        );
        check_plan(|h| down(h, &[(1, lossy)]), "copy from n0 n2 to n0 n2 n3");
        check_plan(
            |h| (down(h, &[(1, failed)]), short(h, 1)).0,
            "copy from n0 n2 to n0 n2 n3",
        );
        // No node can replace the failed holder.
        check_plan(|h| down(h, &[(1, failed), (3, lossy)]), "");
        check_plan(|h| (down(h, &[(1, failed), (3, lossy)]), short(h, 1)).0, "");
        // A failed disk does not delay the completion of another copy.
        check_plan(
            |h| {
                down(h, &[(1, failed), (3, lossy)]);
                short(h, 1);
                short(h, 2);
            },
            "copy from n0 to n0 n2",
        );
        // One node cannot replace two: no holder leaves before there is a replacement for it.
        check_plan(
            |h| down(h, &[(0, drained), (1, drained)]),
            "copy from n0 n1 n2 to n1 n2 n3",
        );
        // A sealed segment can be read from a disk that lost promises.
        check_plan(
            |h| (down(h, &[(1, lossy)]), short(h, 0), short(h, 2)).0,
            "copy from n1 to n0 n2 n3",
        );
    }

    /// Checks whether a log that was placed while some disks were avoided gets a better placement
    /// once they are not avoided any more.
    #[track_caller]
    fn check(zones: &[&str], avoid: &[u8], wider: bool) {
        let log = ChannelId(1);
        let rule = CopyRule::default();
        let nodes = nodes(zones);
        let avoid: Vec<StorageId> = avoid.iter().map(|n| disk(*n)).collect();
        let copies = place(log, &nodes, &avoid, rule).expect("enough nodes");
        assert!(!could_improve_placement(log, &copies, &nodes, &avoid, rule));
        assert_eq!(
            could_improve_placement(log, &copies, &nodes, &[], rule),
            wider
        );
    }

    #[test]
    fn a_log_leaves_a_draining_node_if_there_is_another() {
        let log = ChannelId(1);
        let rule = CopyRule::default();
        let check = |zones: &[&str], state: NodeState, avoid: &[StorageId], moves: bool| {
            let mut nodes = nodes(zones);
            let copies = place(log, &nodes[..3], &[], rule).expect("enough nodes");
            nodes[0].state = state;
            assert_eq!(could_leave_holder(log, &copies, &nodes, avoid, rule), moves);
        };
        let spare = disk(3);
        for leaves in [NodeState::Drain, NodeState::ReadOnly, NodeState::DataLoss] {
            check(&["a", "b", "c", "a"], leaves, &[], true);
            check(&["a", "b", "c", "a"], leaves, &[spare], false);
            check(&["a", "b", "c"], leaves, &[], false);
        }
        check(&["a", "b", "c", "a"], NodeState::ReadWrite, &[], false);
    }

    /// While a zone is down, a log may be left with two copies in one zone and one in another. If
    /// it stayed there after the zone is back, the failure of that single node would stop all
    /// acknowledgements.
    #[test]
    fn a_log_spreads_again_when_a_zone_is_back() {
        check(&["a", "b", "c", "a"], &[1], true);
        check(&["a", "b", "c"], &[1], true);
        check(&["a", "b", "c", "a"], &[], false);
        check(&["a", "b", "c", "a"], &[0], false);
        check(&["a", "b", "a", "b"], &[0], false);
    }
}
