//! What a log-node knows only while its process runs: which writers it has heard.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch};

use super::Caller;

/// When and over which connection the writer of each log was last heard.
#[derive(Clone, Debug, Default)]
pub(super) struct WriterActivity {
    /// The last message about each log.
    logs: BTreeMap<ChannelId, LastMessage>,
    /// The connections over which each log was last heard.
    callers: BTreeSet<(Caller, ChannelId)>,
}

/// The last message from a writer or recoverer.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastMessage {
    pub(super) epoch: Epoch,
    pub(super) at: Duration,
    /// The writer's connection. `None` for recoverers, whose connections end when they are done.
    by: Option<Caller>,
    /// Whether the writer's connection has ended.
    pub(super) disconnected: bool,
}

impl WriterActivity {
    /// The last message about a log since the node's start.
    pub(super) fn last_message(&self, log: ChannelId) -> Option<LastMessage> {
        self.logs.get(&log).copied()
    }

    /// Records a sign of life from the writer or recoverer of `epoch`.
    pub(super) fn record(
        &mut self,
        log: ChannelId,
        epoch: Epoch,
        by: Option<Caller>,
        at: Duration,
    ) {
        if epoch == Epoch(0) {
            // No writer has this epoch, and the node would remember every log that was never
            // written.
            return;
        }
        let last = LastMessage {
            epoch,
            at,
            by,
            disconnected: false,
        };
        let before = self.logs.insert(log, last).and_then(|last| last.by);
        if before != by {
            if let Some(before) = before {
                self.callers.remove(&(before, log));
            }
            self.callers.extend(by.map(|caller| (caller, log)));
        }
    }

    /// Records that a connection ended. A writer that used it has exited too, or will reconnect.
    pub(super) fn mark_disconnected(&mut self, caller: Caller) {
        let all = (caller, ChannelId(0))..=(caller, ChannelId(u32::MAX));
        for (_, log) in self.callers.range(all) {
            if let Some(last) = self.logs.get_mut(log) {
                last.disconnected = true;
            }
        }
    }
}
