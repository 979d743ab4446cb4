//! Asks for a verdict every 15 seconds for a month, and adds up the requests.

use tokio::time::{advance, sleep};

use super::*;

/// The listing of 100,000 objects, and the manifests of 100 shards.
const LARGE: Requests = Requests {
    lists: 110,
    reads: 120,
};

/// Asks once. If the copy is inspected, that takes `takes` and adds [`LARGE`] to `bill`.
async fn ask(
    paced: &Arc<Paced<RecoveryPlan>>,
    bill: &Meter,
    (is_fresh, is_intact): (bool, bool),
    takes: Duration,
) -> Option<Inspected<RecoveryPlan>> {
    let inspect = |meter: Meter| -> BoxFuture<'static, Result<RecoveryPlan, Failure>> {
        meter.add(LARGE);
        bill.add(LARGE);
        Box::pin(async move {
            sleep(takes).await;
            Ok(RecoveryPlan {
                missing: Vec::from_iter((!is_intact).then(|| "an object".to_owned())),
                ..RecoveryPlan::default()
            })
        })
    };
    paced.get(Vec::new(), is_fresh, inspect).await
}

async fn requests_of_a_month(how: (bool, bool)) -> Requests {
    let paced = Arc::default();
    let bill = Meter::default();
    let began = Instant::now();
    while began.elapsed() < MONTH {
        ask(&paced, &bill, how, Duration::ZERO).await.unwrap();
        advance(Duration::from_secs(15)).await;
    }
    bill.requests()
}

#[tokio::test(start_paused = true)]
async fn a_large_copy_is_listed_about_once_an_hour() {
    let requests = requests_of_a_month((false, true)).await;
    assert_eq!(requests.lists / (30 * 24), 89);
    assert!(price(requests) < 0.36);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_copy_costs_little_more() {
    assert!(price(requests_of_a_month((false, false)).await) < 0.37);
}

#[tokio::test(start_paused = true)]
async fn inspections_on_demand_stay_under_a_dollar() {
    let cost = price(requests_of_a_month((true, true)).await);
    assert!((0.85..0.95).contains(&cost), "{cost}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_inspection_goes_on_for_the_next_caller() {
    let paced = Arc::default();
    let bill = Meter::default();
    let takes = WAIT_MAX.mul_f64(1.5);
    assert!(ask(&paced, &bill, (false, true), takes).await.is_none());
    assert!(ask(&paced, &bill, (false, true), takes).await.is_some());
    assert_eq!(bill.requests(), LARGE);
}
