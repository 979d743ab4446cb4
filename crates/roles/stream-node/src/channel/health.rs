//! Whether a channel could take a write. That decides about failovers between sites.
//!
//! Nothing is written to find out. A channel that is merely busy is healthy, because another site
//! would be just as busy.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use holdfast_node_api::stream_node::ChannelHealth;
use holdfast_types::{Code, Lsn};
use holdfast_wal::{AppendError, record::Record};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Channel;

/// The recent write failures of a channel.
#[derive(Default)]
pub(crate) struct Symptoms {
    /// The last refusal and its time, unless rows were logged since.
    refusal: Mutex<Option<(Duration, Refusal)>>,
    has_flush_failed: AtomicBool,
}

#[derive(Clone)]
enum Refusal {
    Log(String),
    Memory,
}

impl Symptoms {
    pub(crate) fn note_flush(&self, has_succeeded: bool) {
        self.has_flush_failed
            .store(!has_succeeded, Ordering::Relaxed);
    }
}

impl Channel {
    pub(super) fn note_append(&self, outcome: &Result<Lsn, AppendError>, record: &Record) {
        *self.symptoms.refusal.lock() = match outcome {
            Ok(_) if record.parts().iter().any(|part| part.rows.is_some()) => None,
            // Records without rows prove nothing: each flush attempt logs one, and it needs no
            // memory.
            Ok(_) | Err(AppendError::TooLarge { .. }) => return,
            Err(error) => {
                let now = self.node.components.clock.monotonic();
                Some((now, Refusal::Log(error.to_string())))
            }
        };
    }

    pub(super) fn note_lack_of_memory(&self) {
        let now = self.node.components.clock.monotonic();
        *self.symptoms.refusal.lock() = Some((now, Refusal::Memory));
    }

    /// Checks the channel's health, giving the log `wait_ms` to respond. With 0, the log is not
    /// checked.
    pub(crate) async fn health(&self, wait_ms: u64) -> ChannelHealth {
        let wait = Duration::from_millis(wait_ms);
        let mut checked = Ok(());
        if !wait.is_zero() {
            let stalled = |_| Err(format!("its log has stored nothing for {wait:?}"));
            let progress = timeout(wait, self.check_log())
                .await
                .unwrap_or_else(stalled);
            // A single refusal is forgotten before another site would take over.
            checked = progress.and_then(|()| self.check_refusals(wait.saturating_mul(2)));
        }
        ChannelHealth {
            problem: checked.err().unwrap_or_default(),
            is_cut_off: self.guard().is_some_and(|guard| guard.is_cut_off(self.id)),
            revision: self.node.components.catalog.last_change_revision(),
        }
    }

    /// Returns once the log has answered, and has decided one of the records in flight.
    async fn check_log(&self) -> Result<(), String> {
        let (issued, failed) = {
            let sequencer = self.lock_sequencer();
            (sequencer.issued, sequencer.failed.clone())
        };
        match failed {
            // The channel is being reopened, in another role or by another node.
            Some(it) if matches!(it.code, Code::NotOwner | Code::NotPrimary) => return Ok(()),
            Some(failure) => return Err(failure.message),
            None => {}
        }
        let next = issued.min(self.applied().sequence + 1);
        let has_room = self.node.components.wal.check_reserve();
        has_room.map_err(|full| full.to_string())?;
        self.writer.confirm().await.map_err(|it| it.to_string())?;
        let mut applied = self.applied.subscribe();
        // This can't fail: `self` holds the sender.
        drop(applied.wait_for(|applied| applied.sequence >= next).await);
        Ok(())
    }

    fn check_refusals(&self, age_max: Duration) -> Result<(), String> {
        let Some((at, refusal)) = self.symptoms.refusal.lock().clone() else {
            return Ok(());
        };
        let age = self.node.components.clock.monotonic().saturating_sub(at);
        // The next write waits for memory before it is refused too.
        let is_recent = age.saturating_sub(self.node.options.memory_wait_max) < age_max;
        let can_flush = || {
            !self.symptoms.has_flush_failed.load(Ordering::Relaxed)
                && self.node.store_probe.is_reachable()
        };
        match refusal {
            Refusal::Log(problem) if age < age_max => Err(problem),
            Refusal::Memory if is_recent && !can_flush() => {
                Err("its memory is full, and it can't flush to the object store".to_owned())
            }
            Refusal::Log(_) | Refusal::Memory => Ok(()),
        }
    }
}
