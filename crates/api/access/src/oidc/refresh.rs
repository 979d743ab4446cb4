//! Keeps the provider's keys current: regularly, and when a token has an unknown key. One task
//! makes all requests, so no number of callers can flood the provider.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::Clock;
use metrics::counter;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    OidcOptions, TokenError,
    issuer::{Issuer, Published},
};

/// Minimum time between two fetches.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum time until a fetch that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long a caller waits for a fetch.
const WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
struct State {
    /// The result of the last successful fetch, and its monotonic time.
    last: Option<(Arc<Published>, Duration)>,
    /// How many fetches have begun, and how many have ended.
    begun: u64,
    ended: u64,
    /// Why the last fetch failed.
    problem: Option<String>,
}

/// The task that fetches the keys. It ends when this is dropped.
pub(super) struct Refresher {
    state: watch::Receiver<State>,
    wake: Arc<Notify>,
    age_max: Duration,
    clock: Arc<dyn Clock>,
    task: JoinHandle<()>,
}

impl Refresher {
    pub(super) fn start(issuer: Arc<Issuer>, options: &OidcOptions, clock: Arc<dyn Clock>) -> Self {
        let (sender, state) = watch::channel(State::default());
        let wake = Arc::new(Notify::new());
        let interval = options.keys_refresh_interval;
        let running = run(
            issuer,
            sender,
            Arc::clone(&wake),
            interval,
            Arc::clone(&clock),
        );
        Self {
            state,
            wake,
            age_max: options.keys_age_max,
            clock,
            task: tokio::spawn(running),
        }
    }

    /// The last fetched keys, unless they are too old to be trusted.
    pub(super) fn current(&self) -> Option<Arc<Published>> {
        let (published, fetched) = self.state.borrow().last.clone()?;
        (self.clock.monotonic().saturating_sub(fetched) < self.age_max).then_some(published)
    }

    /// Waits for a fetch that begins after this call, because a fetch in progress may miss a new
    /// key.
    pub(super) async fn fetch(&self) -> Result<Arc<Published>, TokenError> {
        let mut state = self.state.clone();
        let begun = state.borrow().begun;
        self.wake.notify_one();
        let ended = timeout(WAIT_MAX, state.wait_for(|state| state.ended > begun)).await;
        let last = match ended {
            Ok(Ok(state)) if state.problem.is_none() => state.last.clone(),
            _ => None,
        };
        Ok(last.ok_or(TokenError::Unavailable)?.0)
    }
}

impl Drop for Refresher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(
    issuer: Arc<Issuer>,
    state: watch::Sender<State>,
    wake: Arc<Notify>,
    interval: Duration,
    clock: Arc<dyn Clock>,
) {
    loop {
        state.send_modify(|state| state.begun += 1);
        let fetched = issuer.fetch().await;
        let (result, pause) = match fetched {
            Ok(_) => ("ok", interval),
            Err(_) => ("failed", interval.min(RETRY_PAUSE)),
        };
        counter!("holdfast_access_oidc_key_fetches_total", "result" => result).increment(1);
        state.send_modify(|state| state.end(fetched, clock.monotonic()));
        sleep(PAUSE_MIN).await;
        tokio::select! {
            () = sleep(pause.saturating_sub(PAUSE_MIN)) => {}
            () = wake.notified() => {}
        }
    }
}

impl State {
    fn end(&mut self, fetched: Result<Published, String>, now: Duration) {
        self.ended += 1;
        match fetched {
            Ok(published) => {
                if self.problem.take().is_some() {
                    tracing::info!("the identity provider answers again");
                }
                self.last = Some((Arc::new(published), now));
            }
            Err(problem) => {
                if self.problem.as_ref() != Some(&problem) {
                    tracing::warn!(
                        %problem,
                        "the keys of the identity provider can't be fetched: known ones stay in use for its keys_age_max"
                    );
                }
                self.problem = Some(problem);
            }
        }
    }
}
