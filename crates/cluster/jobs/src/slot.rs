//! Concurrency slots, which limit how many jobs run at once. A job frees its slot while it waits
//! for its tenant's rate limits or quotas.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SlotState {
    #[default]
    Held,
    Free,
    /// The job is waiting to get a slot back. Only the runner can grant it.
    Wanted,
}

/// The state of a job's concurrency slot, shared by the job and the runner.
#[derive(Clone, Default)]
pub(crate) struct Slot {
    state: watch::Sender<SlotState>,
    runner: Arc<Notify>,
}

impl Slot {
    /// Creates a slot in the held state. Each state change wakes `runner`.
    pub(crate) fn new(runner: Arc<Notify>) -> Self {
        Self {
            runner,
            ..Self::default()
        }
    }

    pub(crate) fn state(&self) -> SlotState {
        *self.state.borrow()
    }

    pub(crate) fn set(&self, state: SlotState) {
        self.state.send_replace(state);
        self.runner.notify_one();
    }

    pub(crate) async fn take_again(&self) {
        let mut states = self.state.subscribe();
        self.set(SlotState::Wanted);
        drop(states.wait_for(|state| *state == SlotState::Held).await);
    }
}
