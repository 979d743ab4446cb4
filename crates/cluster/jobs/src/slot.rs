//! A job's place among the few that run at once. It is free while the job waits for its tenant's limits.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SlotState {
    #[default]
    Held,
    Free,
    /// Only the runner can make it held again.
    Wanted,
}

/// Shared by a job and the runner.
#[derive(Clone, Default)]
pub(crate) struct Slot {
    state: watch::Sender<SlotState>,
    runner: Arc<Notify>,
}

impl Slot {
    /// A slot that is held. Each change wakes the `runner`.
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
