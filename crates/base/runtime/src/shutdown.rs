//! One signal to stop, and the tasks that must end before the process does.

use std::{future::Future, time::Duration};

use tokio::task::JoinHandle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Shared by everything that runs until the process stops. Clones share one signal.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    tasks: TaskTracker,
}

impl Shutdown {
    /// Creates a shutdown signal that is not triggered.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Triggers the shutdown. Idempotent.
    pub fn trigger(&self) {
        self.token.cancel();
        self.tasks.close();
    }

    /// Whether the shutdown has been triggered.
    #[must_use]
    pub fn is_triggered(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits for the signal. Cancel safe.
    pub async fn triggered(&self) {
        self.token.cancelled().await;
    }

    /// Waits for the signal for at most `time`. Returns whether it was given. Cancel safe.
    pub async fn triggered_within(&self, time: Duration) -> bool {
        tokio::time::timeout(time, self.triggered()).await.is_ok()
    }

    /// The signal as a token, for APIs that need one.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Returns a child signal, which is triggered with this one but can also be triggered alone. It
    /// tracks its own tasks.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            token: self.token.child_token(),
            tasks: TaskTracker::new(),
        }
    }

    /// Spawns a task that [`Self::drained`] waits for. The task must watch the signal itself.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        // Boxed, or tokio's task code would be compiled for each caller.
        let task: std::pin::Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
        self.tasks.spawn(task)
    }

    /// Waits until every spawned task has ended. False if `deadline` passes first.
    pub async fn drained(&self, deadline: Duration) -> bool {
        self.tasks.close();
        tokio::time::timeout(deadline, self.tasks.wait())
            .await
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_see_the_signal_and_are_waited_for() {
        let shutdown = Shutdown::new();
        let seen = shutdown.clone();
        drop(shutdown.spawn(async move { seen.triggered().await }));
        assert!(!shutdown.drained(Duration::from_secs(1)).await);
        shutdown.trigger();
        assert!(shutdown.drained(Duration::from_secs(1)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_early_when_the_signal_comes() {
        let shutdown = Shutdown::new();
        let pause = Duration::from_secs(3600);
        let began = Instant::now();
        assert!(!shutdown.triggered_within(pause).await);
        assert!(began.elapsed() >= pause);
        let began = Instant::now();
        let (stopped, ()) = tokio::join!(shutdown.triggered_within(pause), async {
            shutdown.trigger();
        });
        assert!(stopped && began.elapsed() < pause);
    }

    #[test]
    fn a_child_stops_with_its_parent_but_not_the_other_way_round() {
        let parent = Shutdown::new();
        let a = parent.child();
        let b = parent.child();
        a.trigger();
        assert!(a.is_triggered() && !b.is_triggered() && !parent.is_triggered());
        parent.trigger();
        assert!(b.is_triggered());
    }
}
