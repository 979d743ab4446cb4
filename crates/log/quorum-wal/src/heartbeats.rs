//! The heartbeats of all writers of a process: one timer, and one message per log-node.
//!
//! Shared heartbeats show log-nodes that the writers are alive. Only some are answered, which shows
//! the writers that the log-nodes are alive. The answers never prove that a writer still owns its
//! log: for that, the writer sends heartbeats of its own.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    StorageId,
    messages::{Answer, Ask, ClusterId, Heartbeat, LogHeartbeat, ProcessId, Reply, Request},
};
use parking_lot::Mutex;
use tokio::{
    task::AbortHandle,
    time::{Instant, MissedTickBehavior},
};

use crate::{
    options::Options,
    sessions::{Inbox, Network, SessionEvent, Sessions},
    writer::{Shared, WriterParts},
};

/// The nonce of the heartbeats that are answered.
const ANSWERED: u64 = Heartbeat::ONE_WAY + 1;

/// The heartbeats of one round, by log-node and disk.
pub(crate) type Round = BTreeMap<(Arc<str>, Option<StorageId>), Vec<LogHeartbeat>>;

/// The log writers of this process. Clones share the same set.
#[derive(Clone, Default)]
pub(crate) struct Writers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    by_log: BTreeMap<ChannelId, Weak<Shared>>,
    task: Weak<HeartbeatTask>,
}

/// Handle of the task that sends the shared heartbeats. The task runs as long as a writer holds the
/// handle.
pub(crate) struct HeartbeatTask(AbortHandle);

impl Drop for HeartbeatTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Writers {
    /// Registers a writer, replacing any earlier writer of the same log.
    pub(crate) fn add(&self, writer: &Arc<Shared>, parts: &WriterParts) -> Arc<HeartbeatTask> {
        let mut state = self.0.lock();
        state.by_log.insert(parts.log, Arc::downgrade(writer));
        let task = state.task.upgrade().unwrap_or_else(|| {
            let options = parts.options.clone();
            let network = parts.network.clone();
            let sending =
                self.clone()
                    .send_heartbeats(parts.cluster, parts.owner.clone(), options, network);
            Arc::new(HeartbeatTask(tokio::spawn(sending).abort_handle()))
        });
        state.task = Arc::downgrade(&task);
        task
    }

    /// The writer of a log, unless it has stepped down.
    pub(crate) fn get(&self, log: ChannelId) -> Option<Arc<Shared>> {
        let found = self.0.lock().by_log.get(&log)?.upgrade()?;
        (!found.is_down()).then_some(found)
    }

    fn all(&self) -> Vec<Arc<Shared>> {
        self.0
            .lock()
            .by_log
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }

    async fn send_heartbeats(
        self,
        cluster: ClusterId,
        sender: ProcessId,
        options: Options,
        network: Network,
    ) {
        let mut sessions = Sessions::shared(network, self.clone());
        let mut ticks = tokio::time::interval(options.shared_heartbeat_interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Ask for answers often enough: after either timeout, a writer considers a silent log-node
        // down.
        let answer_every = options.resend_after.min(options.stall_timeout) / 2;
        let mut asked_at = Instant::now();
        loop {
            ticks.tick().await;
            let mut nonce = Heartbeat::ONE_WAY;
            if asked_at.elapsed() >= answer_every {
                nonce = ANSWERED;
                asked_at = Instant::now();
            }
            let mut round = Round::new();
            for writer in self.all() {
                writer.tick_into(&mut round);
            }
            for ((node, storage), at) in round {
                let ask = Ask::Heartbeat(Heartbeat { nonce, at });
                sessions.send(
                    &node,
                    Request {
                        cluster,
                        storage,
                        sender: sender.clone(),
                        ask,
                    },
                );
            }
        }
    }
}

/// Splits the answer to a shared heartbeat among the writers.
impl Inbox for Writers {
    async fn take(&self, arrived: SessionEvent) -> bool {
        if let SessionEvent::Reply { from, reply } = arrived
            && let Answer::Heartbeat { at, .. } = reply.answer
        {
            for one in at {
                let Some(writer) = self.get(one.log) else {
                    continue;
                };
                // The writer must not mistake the nonce for that of one of its own confirmation
                // requests.
                let answer = Answer::Heartbeat {
                    nonce: Heartbeat::ONE_WAY,
                    at: vec![one],
                };
                writer.on_reply(Arc::clone(&from), Reply { answer, ..reply });
            }
        }
        true
    }
}
