//! Which faults a seed has, and how often. Every seed draws its own mix, so that rare faults
//! coincide.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};

/// The rates of one seed: the probability of each fault per step of the nemesis. With 0 it never
/// happens.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    pub(crate) lasts: Duration,
    pub(crate) latency_max: Duration,
    pub(crate) partition: f64,
    pub(crate) repair: f64,
    pub(crate) hold: f64,
    pub(crate) slow_link: f64,
    pub(crate) node_crash: f64,
    pub(crate) process_crash: f64,
    pub(crate) zone_crash: f64,
    pub(crate) power: f64,
    pub(crate) restart_max: Duration,
    pub(crate) sync_max: Duration,
    pub(crate) disk_stall: f64,
    pub(crate) disk_error: f64,
    pub(crate) disk_full: f64,
    /// The probabilities per crash of faults that lose data. They hit only the one disk that may
    /// lose data.
    pub(crate) wipe: f64,
    pub(crate) restore: f64,
    pub(crate) rot: f64,
    /// The disk that may lose data returns wrong data until its node crashes.
    pub(crate) lie: f64,
    pub(crate) meta_outage: f64,
    pub(crate) meta_lost: f64,
    pub(crate) meta_delay_max: Duration,
    pub(crate) store_outage: f64,
    pub(crate) store_lost: f64,
    /// Probability per second that a process takes a log over without a reason.
    pub(crate) needless_take_over: f64,
}

impl Faults {
    /// Draws a mix of faults.
    pub(crate) fn draw(rng: &mut StdRng) -> Self {
        let mut rate = |most: f64| {
            if rng.random_bool(0.5) {
                0.0
            } else {
                rng.random_range(most / 20.0..most)
            }
        };
        let partition = rate(0.06);
        let hold = rate(0.03);
        let slow_link = rate(0.03);
        let node_crash = rate(0.04);
        let process_crash = rate(0.02);
        let zone_crash = rate(0.008);
        let power = rate(1.0);
        let disk_stall = rate(0.02);
        let disk_error = rate(0.01);
        let disk_full = rate(0.01);
        let wipe = rate(0.4);
        let restore = rate(0.4);
        let rot = rate(0.6);
        let lie = rate(0.01);
        let meta_outage = rate(0.01);
        let meta_lost = rate(0.3);
        let store_outage = rate(0.01);
        let store_lost = rate(0.2);
        let needless_take_over = rate(0.3);
        let mut longest = |low: u64, high: u64| {
            // Usually short, sometimes long.
            let high = if rng.random_bool(0.7) {
                (low + high) / 4
            } else {
                high
            };
            Duration::from_micros(rng.random_range(low..high.max(low + 1)))
        };
        Self {
            lasts: longest(6_000_000, 16_000_000),
            latency_max: longest(2_000, 60_000),
            partition,
            repair: 0.03,
            hold,
            slow_link,
            node_crash,
            process_crash,
            zone_crash,
            power,
            restart_max: longest(100_000, 3_000_000),
            sync_max: longest(500, 20_000),
            disk_stall,
            disk_error,
            disk_full,
            wipe,
            restore,
            rot,
            lie,
            meta_outage,
            meta_lost,
            meta_delay_max: longest(1_000, 40_000),
            store_outage,
            store_lost,
            needless_take_over,
        }
    }
}
