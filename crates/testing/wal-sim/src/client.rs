//! Clients: append, append again what was rejected, and ask for strong reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use holdfast_types::{ChannelId, Lsn};
use holdfast_wal_protocol::writer::{AppendOutcome, AppendRejected, AppendRequest, WriterEvent};

use crate::world::{Event, PROCESSES, Step, World, trace};

/// The client of one log.
#[derive(Default)]
pub(crate) struct Client {
    next: u64,
    tokens: u64,
    /// By token: the number of the append, and the process that was asked.
    waiting: BTreeMap<u64, (u64, usize)>,
    /// Appends that were rejected, and will be retried.
    to_repeat: Vec<u64>,
    /// Appends that were rejected and never retried. They must not be in the log.
    abandoned: BTreeSet<u64>,
    /// Tokens of strong reads, each with the last LSN that was acknowledged before it.
    pub(crate) strong_reads: BTreeMap<u64, Lsn>,
    pub(crate) done: u64,
}

impl Client {
    /// Forgets the pending appends of a process that ended, because their outcome is unknown.
    pub(crate) fn forget(&mut self, process: usize) {
        self.waiting.retain(|_, (_, asked)| *asked != process);
    }
}

/// What the client of `log` appends as number `serial`.
fn payload(log: ChannelId, serial: u64) -> Bytes {
    let filler = serial.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 400;
    let mut payload = serial.to_le_bytes().to_vec();
    payload.resize(8 + filler as usize, log.0 as u8);
    payload.into()
}

impl World {
    pub(crate) fn client(&mut self, log: ChannelId) -> &mut Client {
        self.clients.entry(log).or_default()
    }

    pub(crate) fn client_step(&mut self, log: ChannelId) -> Step {
        let mut pause = Duration::from_micros(self.rng.range(1_000, 30_000));
        if !self.calm && self.rng.chance(15_000) {
            pause = Duration::from_millis(self.rng.range(200, 2_500));
        }
        self.at(pause, Event::Client { log });
        let writers: Vec<usize> = (0..PROCESSES)
            .filter(|p| {
                let state = self.processes[*p].logs.get(&log);
                state.is_some_and(|s| s.writer.is_some()) && self.processes[*p].paused <= self.now
            })
            .collect();
        if writers.is_empty() {
            return Ok(());
        }
        // Any process that believes that it is the writer.
        let p = *self.rng.pick(&writers);
        if self.rng.chance(100_000) {
            let acknowledged = self.invariants.acknowledged_through(log);
            let client = self.client(log);
            client.tokens += 1;
            let token = client.tokens;
            client.strong_reads.insert(token, acknowledged);
            return self.drive_writer(p, log, WriterEvent::Confirm { token });
        }
        let count = if self.rng.chance(100_000) { 12 } else { 1 };
        for _ in 0..count {
            self.client_append(p, log)?;
        }
        Ok(())
    }

    fn client_append(&mut self, p: usize, log: ChannelId) -> Step {
        let repeats = self.rng.chance(500_000);
        let client = self.client(log);
        let again = repeats.then(|| client.to_repeat.pop()).flatten();
        let serial = again.unwrap_or_else(|| {
            client.next += 1;
            client.next
        });
        client.tokens += 1;
        let token = client.tokens;
        client.waiting.insert(token, (serial, p));
        self.counts.repeated += u64::from(again.is_some());
        let payload = payload(log, serial);
        let append = AppendRequest { token, payload };
        self.drive_writer(p, log, WriterEvent::Append(append))
    }

    pub(crate) fn client_done(
        &mut self,
        log: ChannelId,
        token: u64,
        outcome: AppendOutcome,
    ) -> Step {
        let abandon = self.rng.chance(300_000);
        let Some((serial, _)) = self.client(log).waiting.remove(&token) else {
            return Ok(());
        };
        trace!(self, "log {log}: append {serial}: {outcome:?}");
        match outcome {
            AppendOutcome::Done { lsn } => {
                self.client(log).done += 1;
                self.counts.acknowledged += 1;
                let payload = payload(log, serial);
                self.invariants.acknowledged(log, &payload, lsn)
            }
            AppendOutcome::Unknown => {
                self.counts.unknown += 1;
                Ok(())
            }
            AppendOutcome::Rejected(why) => {
                self.counts.full += u64::from(why == AppendRejected::Full);
                let client = self.client(log);
                if abandon {
                    client.abandoned.insert(serial);
                } else {
                    client.to_repeat.push(serial);
                }
                self.invariants.absent(log, &payload(log, serial))
            }
        }
    }

    /// Checks that nothing is in the log that was rejected and not retried.
    pub(crate) fn check_rejected(&self) -> Step {
        for (log, client) in &self.clients {
            for serial in &client.abandoned {
                self.invariants.absent(*log, &payload(*log, *serial))?;
            }
        }
        Ok(())
    }
}
