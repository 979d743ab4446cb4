//! Waiting for what other tasks do.

use std::time::Duration;

/// Polls until the condition holds, for about a minute at most.
///
/// # Panics
/// If the condition does not hold in time.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..6_000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}
