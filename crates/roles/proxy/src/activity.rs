//! Counts requests by kind and duration, for the plots of the console. Unlike the metrics, these
//! counts are cheap to read, so they can be sampled while nobody looks.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use serde::Serialize;

use crate::{Proxy, call::Counted};

/// Bucket `i` has the durations from 2^i to 2^(i+1) microseconds.
const BUCKETS: usize = 32;

/// The requests since the last sample.
#[derive(Default)]
pub(crate) struct Counts {
    searches: AtomicU64,
    queries: AtomicU64,
    writes: AtomicU64,
    failed: AtomicU64,
    read_times: Histogram,
    write_times: Histogram,
}

/// The requests that ended between two samples.
#[derive(Clone, Debug, Serialize)]
pub struct Activity {
    searches: u64,
    queries: u64,
    writes: u64,
    failed: u64,
    read_latency: Option<Latency>,
    write_latency: Option<Latency>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Latency {
    median_ms: f64,
    p99_ms: f64,
}

impl Proxy {
    /// The requests since the last call of this method.
    #[must_use]
    pub fn take_activity(&self) -> Activity {
        let counts = &self.calls.activity;
        Activity {
            searches: counts.searches.swap(0, Relaxed),
            queries: counts.queries.swap(0, Relaxed),
            writes: counts.writes.swap(0, Relaxed),
            failed: counts.failed.swap(0, Relaxed),
            read_latency: counts.read_times.take(),
            write_latency: counts.write_times.take(),
        }
    }
}

impl Counts {
    pub(crate) fn add(&self, counted: Counted, took: Duration) {
        let (count, times) = match counted {
            Counted::Search => (&self.searches, &self.read_times),
            Counted::Query => (&self.queries, &self.read_times),
            Counted::Write => (&self.writes, &self.write_times),
        };
        count.fetch_add(1, Relaxed);
        times.add(took);
    }

    pub(crate) fn add_failure(&self) {
        self.failed.fetch_add(1, Relaxed);
    }
}

#[derive(Default)]
struct Histogram([AtomicU64; BUCKETS]);

impl Histogram {
    fn add(&self, took: Duration) {
        let bucket = took.as_micros().max(1).ilog2() as usize;
        self.0[bucket.min(BUCKETS - 1)].fetch_add(1, Relaxed);
    }

    /// Returns the latency quantiles, and resets the histogram. Quantiles are interpolated within
    /// their bucket, as Prometheus does.
    fn take(&self) -> Option<Latency> {
        let counts = self.0.each_ref().map(|count| count.swap(0, Relaxed) as f64);
        let quantile = |share: f64| {
            let mut rank = share * counts.iter().sum::<f64>();
            for (bucket, count) in (0..).zip(counts) {
                if count > rank {
                    return Some(2_f64.powi(bucket) * (1.0 + rank / count) / 1_000.0);
                }
                rank -= count;
            }
            None
        };
        Some(Latency {
            median_ms: quantile(0.5)?,
            p99_ms: quantile(0.99)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_their_buckets_and_taken_once() {
        let times = Histogram::default();
        for ms in [3, 3, 3, 100] {
            times.add(Duration::from_millis(ms));
        }
        let Latency { median_ms, p99_ms } = times.take().unwrap();
        assert!((2.0..4.1).contains(&median_ms), "{median_ms}");
        assert!((65.0..132.0).contains(&p99_ms), "{p99_ms}");
        assert_eq!(times.take(), None);
    }
}
