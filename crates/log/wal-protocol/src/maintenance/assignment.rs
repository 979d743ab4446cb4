//! Which node runs a maintenance task. There are no locks: if two nodes both think that it is their
//! turn, the compare-and-set in the metadata decides.

use std::{collections::BTreeMap, time::Duration};

use holdfast_types::{ChannelId, LogSegment};

use super::{SegmentTask, uploader};
use crate::copies::StorageId;

/// How long each task has been in the plan, as one node has seen it.
#[derive(Clone, Debug, Default)]
pub struct TaskAssignment {
    since: BTreeMap<(ChannelId, LogSegment), Duration>,
}

impl TaskAssignment {
    /// The tasks that the node with this disk must run now. For every `patience` that a task stays
    /// in the plan, the next node in line takes over.
    pub fn mine(
        &mut self,
        plan: Vec<SegmentTask>,
        me: StorageId,
        patience: Duration,
        now: Duration,
    ) -> Vec<SegmentTask> {
        let before = std::mem::take(&mut self.since);
        let mut mine = Vec::new();
        for task in plan {
            let key = task.segment();
            let since = before.get(&key).copied().unwrap_or(now);
            self.since.insert(key, since);
            let by = match &task {
                SegmentTask::Upload { by, .. } => by,
                SegmentTask::Copy { from, .. } => from,
                SegmentTask::Lost { .. } => continue,
            };
            let turn = uploader(by, now.saturating_sub(since), patience);
            if turn.is_some_and(|holder| holder.storage == me) {
                mine.push(task);
            }
        }
        mine
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::Lsn;

    use super::*;
    use crate::{
        meta::SegmentState,
        testing::{disk, segment, three_copies},
    };

    #[test]
    fn the_next_in_line_takes_over() {
        let ended = SegmentState::Sealed { end: Lsn(1) };
        let upload = SegmentTask::Upload {
            log: ChannelId(1),
            segment: LogSegment(1),
            descriptor: segment(1, ended, three_copies()),
            by: three_copies().holders,
        };
        let patience = Duration::from_secs(20);
        let mut turns: Vec<TaskAssignment> = vec![TaskAssignment::default(); 3];
        let mut whose = |now: u64| {
            let now = Duration::from_secs(now);
            let mine = |n: u8| {
                let turns = &mut turns[usize::from(n)];
                let mine = turns.mine(vec![upload.clone()], disk(n), patience, now);
                (!mine.is_empty()).then_some(n)
            };
            (0..3).filter_map(mine).collect::<Vec<_>>()
        };
        let seen: Vec<_> = [100, 119, 120, 139, 140, 160].map(&mut whose).into();
        assert_eq!(seen, [[0], [0], [1], [1], [2], [0]].map(Vec::from));
        // Without anything to do for a while, the timer restarts.
        let empty = turns[0].mine(Vec::new(), disk(0), patience, Duration::ZERO);
        assert_eq!(empty, Vec::new());
        assert!(turns[0].since.is_empty());
    }
}
