//! Long-poll requests about writers, so that standbys need not poll. They are answered when a
//! writer is silent, disconnects or is replaced.

use std::{collections::BTreeMap, time::Duration};

use holdfast_types::{ChannelId, Epoch};

use super::{Caller, NodeAction, machine::Node};
use crate::messages::{Detail, Inspect};

/// The waiting long-poll requests, at most one per caller.
#[derive(Clone, Debug, Default)]
pub(super) struct WriterWatches {
    waiting: BTreeMap<Caller, Watch>,
    /// No request is due before this time. Heartbeats only postpone due times, so they need not
    /// update it.
    check_at: Option<Duration>,
}

#[derive(Clone, Debug)]
struct Watch {
    silence: Duration,
    /// The watched logs, each with the epoch that was promised when the request arrived.
    promises: BTreeMap<ChannelId, Epoch>,
}

impl WriterWatches {
    pub(super) fn remove(&mut self, caller: Caller) {
        self.waiting.remove(&caller);
    }

    /// Schedules a check of all waiting requests for the end of the current step.
    pub(super) fn check_soon(&mut self) {
        self.check_at = Some(Duration::ZERO);
    }
}

impl Node {
    /// When to call [`Self::step`] with [`super::NodeEvent::Tick`] next, if at all.
    #[must_use]
    pub fn wake_at(&self) -> Option<Duration> {
        self.watches.check_at
    }

    /// Answers an [`Inspect`] request at once, or keeps it if it is a long poll.
    pub(super) fn inspect_or_watch(
        &mut self,
        caller: Caller,
        inspect: &Inspect,
        now: Duration,
    ) -> Vec<NodeAction> {
        let Detail::WriterAfterSilence(silence) = inspect.detail else {
            self.watches.remove(caller);
            return self.inspect(caller, inspect, now);
        };
        let promises = inspect
            .logs
            .iter()
            .map(|log| (*log, self.promise(*log)))
            .collect();
        self.watches
            .waiting
            .insert(caller, Watch { silence, promises });
        self.watches.check_soon();
        Vec::new()
    }

    /// Answers the long-poll requests that are due.
    pub(super) fn answer_watches(&mut self, now: Duration, actions: &mut Vec<NodeAction>) {
        if self.watches.check_at.is_none_or(|at| now < at) {
            return;
        }
        for (caller, watch) in std::mem::take(&mut self.watches).waiting {
            let due = self.due_at(&watch);
            if now < due {
                self.watches.check_at = Some(self.watches.check_at.map_or(due, |at| at.min(due)));
                self.watches.waiting.insert(caller, watch);
            } else {
                let logs = watch.promises.into_keys().collect();
                let detail = Detail::Writer;
                actions.extend(self.inspect(caller, &Inspect { logs, detail }, now));
            }
        }
    }

    /// When a long-poll request must be answered if none of its writers is heard again.
    fn due_at(&self, watch: &Watch) -> Duration {
        let due =
            watch
                .promises
                .iter()
                .map(|(log, promise)| match self.activity.last_message(*log) {
                    Some(last) if !last.disconnected && self.promise(*log) == *promise => {
                        last.at + watch.silence
                    }
                    _ => Duration::ZERO,
                });
        due.min().unwrap_or_default()
    }
}
