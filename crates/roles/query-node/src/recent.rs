//! Counts the events of about the last minute.

use std::time::Duration;

const SLOTS: usize = 6;
const SLOT_SECONDS: u64 = 10;

/// A ring buffer of counts, each tagged with the number of its ten-second interval.
#[derive(Debug, Default)]
pub(crate) struct RecentCount([(u32, u32); SLOTS]);

impl RecentCount {
    pub(crate) fn add(&mut self, now: Duration) {
        let number = slot_number(now);
        let slot = &mut self.0[number as usize % SLOTS];
        let before = if slot.0 == number { slot.1 } else { 0 };
        *slot = (number, before.saturating_add(1));
    }

    pub(crate) fn total(&self, now: Duration) -> u64 {
        let first = slot_number(now).saturating_sub(SLOTS as u32 - 1);
        let recent = self.0.iter().filter(|(number, _)| *number >= first);
        recent.map(|(_, count)| u64::from(*count)).sum()
    }
}

fn slot_number(now: Duration) -> u32 {
    (now.as_secs() / SLOT_SECONDS) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_forgotten_after_a_minute() {
        let mut count = RecentCount::default();
        for second in 0..100 {
            count.add(Duration::from_secs(second));
        }
        let totals = [99, 130, 150].map(|second| count.total(Duration::from_secs(second)));
        assert_eq!(totals, [60, 20, 0]);
    }
}
