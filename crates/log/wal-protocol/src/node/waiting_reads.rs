//! Reads that wait until there is something to return, so that readers that follow a log need not
//! poll.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{ChannelId, Epoch};

use super::{Caller, NodeAction, answer::ReadResult, machine::Node};
use crate::messages::{Read, Reject};

/// Maximum number of waiting reads. Further ones are answered at once.
const WAITING_MAX: usize = 16_384;

/// The waiting reads. A caller has at most one per log: a later one replaces the earlier one.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingReads {
    reads: BTreeMap<(ChannelId, Caller), Read>,
    /// An index of the waiting reads by caller.
    callers: BTreeSet<(Caller, ChannelId)>,
    /// Logs with changes that a waiting read may return.
    changed: BTreeSet<ChannelId>,
}

impl WaitingReads {
    fn add(&mut self, caller: Caller, read: Read) {
        self.reads.insert((read.log, caller), read);
        self.callers.insert((caller, read.log));
    }

    fn remove(&mut self, log: ChannelId, caller: Caller) {
        self.reads.remove(&(log, caller));
        self.callers.remove(&(caller, log));
    }

    fn of(&self, log: ChannelId) -> impl Iterator<Item = (Caller, Read)> {
        let all = (log, Caller(0))..=(log, Caller(u64::MAX));
        let reads = self.reads.range(all);
        reads.map(|((_, caller), read)| (*caller, *read))
    }
}

impl Node {
    /// Answers a read, or keeps it while there is nothing to return.
    pub(super) fn read(&mut self, caller: Caller, read: Read) -> Result<Vec<NodeAction>, Reject> {
        let empty = match self.try_read(caller, read)? {
            ReadResult::Ready(answer) => return Ok(vec![answer]),
            ReadResult::Empty(empty) => empty,
        };
        if !read.wait || self.waiting_reads.reads.len() >= WAITING_MAX {
            return Ok(vec![empty]);
        }
        self.waiting_reads.add(caller, read);
        Ok(Vec::new())
    }

    /// Records that a log has changed in a way that waiting reads may see.
    pub(super) fn mark_changed(&mut self, log: ChannelId) {
        if self.waiting_reads.of(log).next().is_some() {
            self.waiting_reads.changed.insert(log);
        }
    }

    /// Answers the waiting reads of all logs that have changed.
    pub(super) fn answer_waiting_reads(&mut self, actions: &mut Vec<NodeAction>) {
        for log in std::mem::take(&mut self.waiting_reads.changed) {
            let waiting: Vec<(Caller, Read)> = self.waiting_reads.of(log).collect();
            for (caller, read) in waiting {
                let answer = match self.try_read(caller, read) {
                    Ok(ReadResult::Empty(_)) => continue,
                    Ok(ReadResult::Ready(answer)) => answer,
                    Err(why) => self.reject(caller, (log, read.segment, Epoch(0)), why),
                };
                actions.push(answer);
                self.waiting_reads.remove(log, caller);
            }
        }
    }

    /// Drops the waiting reads of a caller whose connection has ended.
    pub(super) fn drop_waiting_reads(&mut self, caller: Caller) {
        let all = (caller, ChannelId(0))..=(caller, ChannelId(u32::MAX));
        let logs = self.waiting_reads.callers.range(all).map(|(_, log)| *log);
        for log in logs.collect::<Vec<_>>() {
            self.waiting_reads.remove(log, caller);
        }
    }
}
