//! Measures interruptions and failures that clients noticed, from a history and two moments. Does
//! no I/O.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use crate::{
    history::{Event, WriteOutcome},
    latency::Latencies,
};

/// What clients noticed between two moments.
#[derive(Clone, Debug, Default)]
pub struct ClientStats {
    /// Number of acknowledged writes.
    pub acked: u64,
    /// Number of refused writes.
    pub refused: u64,
    /// Number of writes without an answer.
    pub unknown: u64,
    /// Longest time without an acknowledged write in any one shard.
    pub write_gap: Duration,
    /// Number of reads that failed, and failed again when they were retried.
    pub failed_reads: u64,
    /// Latencies of the reads that succeeded, including any retry.
    pub reads: Latencies,
    /// Latencies of acknowledged writes.
    pub writes: Latencies,
}

impl ClientStats {
    /// Collects everything that ended between two moments.
    #[must_use]
    pub fn between(events: &[(Instant, Event)], from: Instant, until: Instant) -> Self {
        let mut noticed = Self::default();
        let mut writes = Vec::new();
        let mut reads = Vec::new();
        let mut acked: HashMap<u32, Instant> = HashMap::new();
        let mut latencies = Vec::new();
        let mut write_latencies = Vec::new();
        for (at, event) in events.iter().take_while(|(at, _)| *at <= until) {
            let within = *at >= from;
            match event {
                Event::WriteBegan { shard, .. } => {
                    writes.push((*shard, *at));
                    if let Some(shard) = shard {
                        acked.entry(*shard).or_insert(*at);
                    }
                }
                Event::WriteEnded { write, outcome } => {
                    let (shard, began) = writes[*write];
                    match outcome {
                        WriteOutcome::Acked if within => {
                            noticed.acked += 1;
                            write_latencies.push((began, *at - began));
                        }
                        WriteOutcome::Acked => {}
                        WriteOutcome::Rejected => noticed.refused += u64::from(within),
                        WriteOutcome::Unknown => noticed.unknown += u64::from(within),
                    }
                    if let (WriteOutcome::Acked, Some(shard)) = (outcome, shard) {
                        let last = acked.insert(shard, *at).unwrap_or(*at);
                        if within {
                            noticed.write_gap = noticed.write_gap.max(*at - last);
                        }
                    }
                }
                Event::ReadBegan => reads.push(*at),
                Event::ReadEnded { read, result } if within => match result {
                    None => noticed.failed_reads += 1,
                    Some(_) => latencies.push((reads[*read], *at - reads[*read])),
                },
                Event::ReadEnded { .. } | Event::Settled => {}
            }
        }
        let waiting = acked.values().map(|last| until.duration_since(*last)).max();
        noticed.write_gap = noticed.write_gap.max(waiting.unwrap_or_default());
        noticed.reads.extend(latencies);
        noticed.writes.extend(write_latencies);
        noticed
    }

    /// Adds what clients noticed in another collection.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.acked += other.acked;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.write_gap = self.write_gap.max(other.write_gap);
        self.failed_reads += other.failed_reads;
        self.reads.extend(other.reads);
        self.writes.extend(other.writes);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_that_of_the_shard_that_waited_longest() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let began = |ms, shard| {
            let changes = Vec::new();
            (
                at(ms),
                Event::WriteBegan {
                    shard: Some(shard),
                    changes,
                },
            )
        };
        let ended = |ms, write, outcome| (at(ms), Event::WriteEnded { write, outcome });
        let events = [
            began(0, 0),
            ended(10, 0, WriteOutcome::Acked),
            began(10, 1),
            ended(20, 1, WriteOutcome::Acked),
            began(30, 0),
            ended(100, 2, WriteOutcome::Unknown),
            began(110, 1),
            ended(120, 3, WriteOutcome::Acked),
            began(200, 0),
            ended(900, 4, WriteOutcome::Acked),
            (at(900), Event::ReadBegan),
            (
                at(930),
                Event::ReadEnded {
                    read: 0,
                    result: None,
                },
            ),
        ];
        let noticed = ClientStats::between(&events, at(50), at(1_000));
        assert_eq!(noticed.write_gap, Duration::from_millis(890));
        let counts = (noticed.acked, noticed.unknown, noticed.failed_reads);
        assert_eq!(counts, (2, 1, 1));
        let still_waiting = ClientStats::between(&events, at(50), at(890));
        assert_eq!(still_waiting.write_gap, Duration::from_millis(880));
    }
}
