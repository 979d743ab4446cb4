//! Keeps the link below a number of bytes per second. Records go first, and objects get the rest.

use std::time::Duration;

use holdfast_runtime::Reloadable;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How long unused bandwidth is carried over, so that pauses between transfers are not wasted.
const BURST: Duration = Duration::from_millis(100);

pub(super) struct Limit {
    /// The bandwidth limit. Zero means no limit.
    bytes_per_second: Reloadable<u64>,
    /// The times at which the allowed rate has covered the records sent so far, and all bytes sent
    /// so far.
    paid: Mutex<[Instant; 2]>,
}

impl Limit {
    pub(super) fn new(bytes_per_second: Reloadable<u64>) -> Self {
        Self {
            bytes_per_second,
            paid: Mutex::new([Instant::now(); 2]),
        }
    }

    /// Throttles `bytes` of records. They have priority, so they wait only for earlier records.
    pub(super) async fn take_first(&self, bytes: u64) {
        self.pay(1, bytes);
        wait(self.pay(0, bytes)).await;
    }

    /// Throttles `bytes` of objects. They wait for all earlier traffic, including records.
    pub(super) async fn take_rest(&self, bytes: u64) {
        wait(self.pay(1, bytes)).await;
    }

    fn pay(&self, account: usize, bytes: u64) -> Option<Instant> {
        let rate = self.bytes_per_second.get();
        if rate == 0 {
            return None;
        }
        let now = Instant::now();
        let paid = &mut self.paid.lock()[account];
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        *paid = (*paid).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
        Some(*paid).filter(|paid| *paid > now)
    }
}

async fn wait(until: Option<Instant>) {
    if let Some(until) = until {
        sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn objects_wait_for_records_and_records_only_for_each_other() {
        let limit = Limit::new(1_000.into());
        let began = Instant::now();
        let objects = async {
            limit.take_rest(10_000).await;
            limit.take_rest(1_000).await;
            began.elapsed().as_secs()
        };
        let records = async {
            limit.take_first(2_000).await;
            began.elapsed().as_secs()
        };
        assert_eq!(futures::future::join(objects, records).await, (13, 2));
    }
}
