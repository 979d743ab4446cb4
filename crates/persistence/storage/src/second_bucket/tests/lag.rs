//! The lags that the second bucket reports.

use super::*;
use crate::testing::{Call, Rule};

#[derive(Debug)]
struct SlowPuts;

#[async_trait]
impl Rule for SlowPuts {
    async fn fault_of(&self, call: Call) -> Option<Fault> {
        if call == Call::Put {
            sleep(Duration::from_millis(20)).await;
        }
        None
    }
}

#[tokio::test(start_paused = true)]
async fn the_lag_is_unknown_until_the_records_from_before_a_restart_have_arrived() {
    let mut world = World::new("ours", bucket()).await;
    world.create("books").await;
    world.restart().await;
    // A record is copied only once the first store has it.
    world.write(true).await;
    sleep(A_WHILE).await;
    let status = world.status();
    assert!(
        status.lag >= A_WHILE && !status.is_lag_unknown,
        "{status:?}"
    );

    world.restart().await;
    assert!(world.status().is_lag_unknown);

    world.server.last.fetch_sub(1, Ordering::SeqCst);
    world.write(false).await;
    world.write(true).await;
    sleep(A_WHILE).await;
    assert_eq!(world.records(1).await, [1]);
    let status = world.status();
    assert!(
        status.lag >= A_WHILE && !status.is_lag_unknown,
        "{status:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn files_have_a_lag_until_they_have_arrived() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.restart().await;
    world.server.second.set_rule(Arc::new(SlowPuts));
    // The pauses put the flushes between the file copier's rounds, and into them.
    for pause_ms in (0..600).step_by(25) {
        world.write(false).await;
        world.flush(books).await;
        sleep(Duration::from_millis(pause_ms)).await;
        world.write(false).await;
        let file = world.flush(books).await;
        sleep(Duration::from_millis(1)).await;
        while !world.status().files_lag.is_zero() {
            sleep(Duration::from_millis(1)).await;
        }
        assert!(world.has(&file).await, "after a pause of {pause_ms} ms");
    }
}
