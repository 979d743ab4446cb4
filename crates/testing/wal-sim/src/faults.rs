//! The kinds and rates of faults. Each seed draws its own mix, so that rare faults coincide.

use std::time::Duration;

use crate::rng::Rng;

/// The fault rates of one seed. Probabilities are in millionths, per message or per step of the
/// nemesis. 0 means never.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    pub(crate) drop: u64,
    pub(crate) duplicate: u64,
    pub(crate) delay_max: Duration,
    pub(crate) slow: u64,
    pub(crate) slow_max: Duration,
    pub(crate) partition: u64,
    pub(crate) unblock: u64,
    pub(crate) node_crash: u64,
    pub(crate) node_pause: u64,
    pub(crate) process_crash: u64,
    pub(crate) process_pause: u64,
    pub(crate) restart_max: Duration,
    pub(crate) disk_delay_max: Duration,
    pub(crate) disk_stall: u64,
    pub(crate) disk_error: u64,
    pub(crate) disk_full: u64,
    pub(crate) wipe: u64,
    pub(crate) restore: u64,
    pub(crate) rot: u64,
    pub(crate) misdirect: u64,
    pub(crate) store_outage: u64,
    pub(crate) meta_outage: u64,
    pub(crate) meta_lost: u64,
    pub(crate) meta_delay_max: Duration,
    pub(crate) zone_crash: u64,
    pub(crate) spurious_promotion: u64,
}

impl Faults {
    /// Draws a random mix.
    #[must_use]
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let mut rate = |most: u64| {
            if rng.chance(500_000) {
                0
            } else {
                rng.range(most / 20, most)
            }
        };
        let drop = rate(100_000);
        let duplicate = rate(100_000);
        let slow = rate(50_000);
        let partition = rate(60_000);
        let unblock = 100_000;
        let node_crash = rate(60_000);
        let node_pause = rate(40_000);
        let process_crash = rate(40_000);
        let process_pause = rate(40_000);
        let disk_stall = rate(10_000);
        let disk_error = rate(10_000);
        let disk_full = rate(10_000);
        let wipe = rate(400_000);
        let restore = rate(400_000);
        let rot = rate(400_000);
        let misdirect = rate(10_000);
        let store_outage = rate(20_000);
        let meta_outage = rate(20_000);
        let meta_lost = rate(200_000);
        let zone_crash = rate(15_000);
        let spurious_promotion = rate(20_000);
        let mut longest = |low: u64, high: u64| {
            // Usually short, sometimes long.
            let high = if rng.chance(700_000) {
                (low + high) / 4
            } else {
                high
            };
            Duration::from_micros(rng.range(low, high.max(low + 1)))
        };
        Self {
            drop,
            duplicate,
            delay_max: longest(500, 20_000),
            slow,
            slow_max: longest(20_000, 2_000_000),
            partition,
            unblock,
            node_crash,
            node_pause,
            process_crash,
            process_pause,
            restart_max: longest(100_000, 3_000_000),
            disk_delay_max: longest(300, 20_000),
            disk_stall,
            disk_error,
            disk_full,
            wipe,
            restore,
            rot,
            misdirect,
            store_outage,
            meta_outage,
            meta_lost,
            meta_delay_max: longest(1_000, 40_000),
            zone_crash,
            spurious_promotion,
        }
    }

    /// Ends all faults. Messages and disks still take a little time.
    pub(crate) fn calm(&mut self) {
        *self = Self {
            drop: 0,
            duplicate: 0,
            slow: 0,
            partition: 0,
            unblock: 1_000_000,
            node_crash: 0,
            node_pause: 0,
            process_crash: 0,
            process_pause: 0,
            disk_stall: 0,
            disk_error: 0,
            disk_full: 0,
            wipe: 0,
            restore: 0,
            rot: 0,
            misdirect: 0,
            store_outage: 0,
            meta_outage: 0,
            meta_lost: 0,
            zone_crash: 0,
            spurious_promotion: 0,
            ..self.clone()
        };
    }
}
