//! A server's clock. It advances with monotonic time, and follows a jump of the machines' wall
//! clocks only with evidence that they are right.
//!
//! - A machine's clock that jumps has no vote for [`SETTLE`].
//! - The time steps to where more than half of the clocks of a cluster are, counting only those
//!   with a vote. A standalone server has one clock.
//! - Otherwise all processes keep the time of the one that has kept time the longest.
//! - Steps are remembered, so that they make nothing older: see [`Clock::unix_ms_ago`].
//!
//! There is no I/O here. The caller supplies the [`Reading`]s of other processes, and the one that
//! this process left when it ran before.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::Clock;

/// Clocks that differ by no more than this agree.
pub const TOLERANCE: Duration = Duration::from_secs(1);
/// How long a machine's clock must run evenly after a jump before it is trusted.
pub const SETTLE: Duration = Duration::from_secs(15 * 60);
/// A clock that was wrong from the start is assumed to be corrected within this time.
const PROVEN_AFTER: Duration = Duration::from_secs(3_600);
/// The processes of a cluster make the same step within this many milliseconds.
const STEP_SPREAD_MS: i64 = 10_000;
/// Processes that began to keep time within this many milliseconds are equally senior.
const SENIORITY_MS: i64 = 2_000;
/// The slew rate: a small clock difference is corrected by one millisecond per this many
/// milliseconds.
const SLEW: i64 = 1_000;
/// What rounding to milliseconds can add to a difference between two processes.
const ROUNDING_MS: i64 = 2;
/// Maximum number of steps that are remembered.
const STEPS_MAX: usize = 64;
/// The last millisecond that a timestamp can have. Sums of a few such numbers do not overflow.
const MS_MAX: i64 = 1 << 46;

/// A jump of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The time right after the jump, in Unix milliseconds.
    pub to_ms: u64,
    /// The size of the jump; negative if the time went back.
    pub by_ms: i64,
}

/// Everything that a [`SteadyClock`] knows at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The time, in Unix milliseconds.
    pub unix_ms: u64,
    /// What the machine's clock shows.
    pub machine_ms: u64,
    /// How long ago the machine's clock jumped, if that was within [`SETTLE`].
    pub jumped_ms_ago: Option<u64>,
    /// For how long this time has been kept without a gap, by any process.
    pub kept_ms: u64,
    /// The jumps that the time has made, oldest first.
    pub steps: Vec<Step>,
}

/// A clock reading obtained from another process.
#[derive(Clone, Debug)]
pub struct PeerReading {
    /// The peer's name.
    pub node: Arc<str>,
    /// The peer's reading.
    pub reading: Reading,
    /// When the peer was asked, by [`Clock::monotonic`] of this process.
    pub asked: Duration,
    /// When the peer's answer arrived, by the same monotonic clock.
    pub answered: Duration,
}

impl PeerReading {
    /// Estimates the offset of a clock that showed `shown_ms` at some moment during the call.
    /// Returns the possible offset nearest to `own`, so that a slow call is not mistaken for clock
    /// skew.
    fn offset(&self, shown_ms: u64, own: i64) -> i64 {
        let least = signed(shown_ms) - ms(self.answered) - ROUNDING_MS;
        let most = signed(shown_ms) - ms(self.asked) + ROUNDING_MS;
        own.max(least).min(most)
    }

    fn kept_since(&self) -> i64 {
        ms(self.answered) - signed(self.reading.kept_ms)
    }
}

/// A [`Clock`] that does not jump with the machine's.
///
/// Each clock is held as its *offset*: what it shows minus monotonic time, in milliseconds.
#[derive(Debug)]
pub struct SteadyClock {
    machine: Arc<dyn Clock>,
    /// Changes only while `state` is locked.
    offset: AtomicI64,
    state: Mutex<State>,
}

/// Moments are milliseconds of monotonic time, negative before the start of the process.
#[derive(Debug)]
struct State {
    /// The offset of the machine's clock after its last jump.
    machine_offset: i64,
    jumped_at: Option<i64>,
    /// The offsets of the clocks of the other processes' machines.
    other_machines: Vec<i64>,
    kept_since: i64,
    slewed_at: i64,
    steps: Vec<Step>,
}

impl SteadyClock {
    /// Creates a clock that starts at the machine's wall-clock time.
    #[must_use]
    pub fn new(machine: Arc<dyn Clock>) -> Self {
        let now = ms(machine.monotonic());
        let offset = signed(machine.unix_ms()) - now;
        Self {
            machine,
            offset: AtomicI64::new(offset),
            state: Mutex::new(State {
                machine_offset: offset,
                jumped_at: None,
                other_machines: Vec::new(),
                kept_since: now,
                slewed_at: now,
                steps: Vec::new(),
            }),
        }
    }

    /// Creates a clock that continues from the `last` reading of an earlier run. `passed` is the
    /// monotonic time since that reading. If it is unknown, the clock starts at the machine's time.
    #[must_use]
    pub fn resume(machine: Arc<dyn Clock>, last: &Reading, passed: Option<Duration>) -> Self {
        let clock = Self::new(machine);
        let mut state = clock.state();
        state.steps.clone_from(&last.steps);
        if let Some(passed) = passed {
            let then = clock.now() - ms(passed);
            state.machine_offset = signed(last.machine_ms) - then;
            state.jumped_at = last.jumped_ms_ago.map(|ago| then - signed(ago));
            state.kept_since = then - signed(last.kept_ms);
            let offset = signed(last.unix_ms) - then;
            if !agree(offset, clock.offset()) {
                clock.offset.store(offset, Ordering::SeqCst);
            }
        } else {
            // A jump that was not trusted yet is part of the time from here on.
            let by_ms = signed(last.machine_ms) - signed(last.unix_ms);
            if by_ms > ms(TOLERANCE) {
                state.remember(clock.unix_ms(), by_ms);
            }
        }
        drop(state);
        clock
    }

    /// Counts a time during which the machine was suspended, and monotonic time stood still.
    pub fn add_suspension(&self, time: Duration) {
        let mut state = self.state();
        self.offset.fetch_add(ms(time), Ordering::SeqCst);
        state.kept_since -= ms(time);
        state.other_machines.clear();
    }

    /// Reads this clock and the machine's.
    #[must_use]
    pub fn reading(&self) -> Reading {
        let mut state = self.state();
        let now = self.now();
        let machine = self.machine_offset();
        let jumped = state.watch_machine(machine, now);
        Reading {
            unix_ms: unsigned(now + self.offset()),
            machine_ms: unsigned(now + machine),
            jumped_ms_ago: jumped.map(unsigned),
            kept_ms: unsigned(now - state.kept_since),
            steps: state.steps.clone(),
        }
    }

    /// Adjusts the time by the rules of this module. `me` is the name of this process, `asked` the
    /// number of peers that were asked, and `peers` the answers that arrived.
    pub fn adjust(&self, me: &str, peers: &[PeerReading], asked: usize) {
        let mut state = self.state();
        let now = self.now();
        let machine = self.machine_offset();
        let mut offset = self.offset();
        let leader = leader(me, state.kept_since, peers);
        if let Some(leader) = leader {
            if leader.kept_since() < state.kept_since - SENIORITY_MS {
                // This process adopts the cluster's established time, which does not count as a
                // jump.
                offset = leader.offset(leader.reading.unix_ms, offset);
                state.steps.clone_from(&leader.reading.steps);
            }
            state.kept_since = state.kept_since.min(leader.kept_since());
        }
        let machine_of = |peer: &PeerReading| peer.offset(peer.reading.machine_ms, offset);
        state.other_machines = peers.iter().map(machine_of).collect();
        let voters = peers.iter().filter(|p| p.reading.jumped_ms_ago.is_none());
        let mut votes: Vec<i64> = voters.map(machine_of).collect();
        if state.watch_machine(machine, now).is_none() {
            votes.push(machine);
        }
        let led = leader.map(|leader| leader.offset(leader.reading.unix_ms, offset));
        let slew = (now - state.slewed_at) / SLEW;
        state.slewed_at += slew * SLEW;
        let next = match (majority(votes, asked + 1), led) {
            (Some(voted), _) if !agree(voted, offset) => voted,
            (Some(voted), Some(led)) if agree(voted, led) => led,
            (Some(voted), _) => voted.max(offset - slew).min(offset + slew),
            (None, led) => led.unwrap_or(offset),
        };
        if !agree(next, offset) {
            state.remember(unsigned(now + next), next - offset);
        }
        self.offset.store(next, Ordering::SeqCst);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> i64 {
        ms(self.machine.monotonic())
    }

    fn offset(&self) -> i64 {
        self.offset.load(Ordering::SeqCst)
    }

    fn machine_offset(&self) -> i64 {
        signed(self.machine.unix_ms()) - self.now()
    }

    /// Returns the earlier of this clock's time and the median of the machines' clocks.
    fn earliest(&self, state: &State) -> i64 {
        let mut machines = state.other_machines.clone();
        machines.push(self.machine_offset());
        machines.sort_unstable();
        self.now() + self.offset().min(machines[(machines.len() - 1) / 2])
    }
}

impl State {
    /// Notices a jump of the machine's clock. Returns the time since the last one, if that is less
    /// than [`SETTLE`].
    fn watch_machine(&mut self, offset: i64, now: i64) -> Option<i64> {
        if !agree(offset, self.machine_offset) {
            self.machine_offset = offset;
            self.jumped_at = Some(now);
        }
        let since = self.jumped_at.map(|at| now - at);
        since.filter(|since| *since < ms(SETTLE))
    }

    fn remember(&mut self, to_ms: u64, by_ms: i64) {
        self.steps.push(Step { to_ms, by_ms });
        let excess = self.steps.len().saturating_sub(STEPS_MAX);
        self.steps.drain(..excess);
    }

    fn is_proven(&self, age: Duration, now: i64) -> bool {
        now - self.kept_since >= ms(age.min(PROVEN_AFTER))
    }
}

impl Clock for SteadyClock {
    fn unix_ms(&self) -> u64 {
        unsigned(self.now() + self.offset())
    }

    fn monotonic(&self) -> Duration {
        self.machine.monotonic()
    }

    fn machine_ms(&self) -> u64 {
        self.machine.unix_ms()
    }

    fn earliest_ms(&self) -> u64 {
        let state = self.state();
        if state.is_proven(PROVEN_AFTER, self.now()) {
            self.unix_ms()
        } else {
            unsigned(self.earliest(&state))
        }
    }

    fn unix_ms_ago(&self, age: Duration) -> u64 {
        let state = self.state();
        let now = self.now();
        let mut then = now + self.offset() - ms(age);
        let mut lowest = if state.is_proven(age, now) {
            then
        } else {
            self.earliest(&state) - ms(age)
        };
        for step in state.steps.iter().rev() {
            if then >= signed(step.to_ms) + STEP_SPREAD_MS {
                break;
            }
            lowest = lowest.min(signed(step.to_ms));
            then = then.saturating_sub(step.by_ms);
        }
        unsigned(lowest.min(then))
    }

    fn is_proven(&self, age: Duration) -> bool {
        self.state().is_proven(age, self.now())
    }

    fn steps(&self) -> Vec<Step> {
        self.state().steps.clone()
    }
}

/// Returns the process that has kept time the longest, with ties broken by name, or `None` if that
/// is `me`.
fn leader<'p>(me: &str, kept_since: i64, peers: &'p [PeerReading]) -> Option<&'p PeerReading> {
    let first = peers.iter().map(PeerReading::kept_since);
    let first = first.fold(kept_since, i64::min);
    let is_senior = |since: i64| since <= first + SENIORITY_MS;
    let seniors = peers.iter().filter(|peer| is_senior(peer.kept_since()));
    let leader = seniors.min_by(|a, b| a.node.cmp(&b.node));
    leader.filter(|leader| !is_senior(kept_since) || *leader.node < *me)
}

/// The offset on which more than half of `clocks` agree.
fn majority(mut votes: Vec<i64>, clocks: usize) -> Option<i64> {
    votes.sort_unstable();
    let needed = clocks / 2 + 1;
    let mut groups = votes.windows(needed);
    let group = groups.find(|group| agree(group[0], group[needed - 1]))?;
    Some(group[needed / 2])
}

fn agree(a: i64, b: i64) -> bool {
    (a - b).abs() <= ms(TOLERANCE)
}

fn ms(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).map_or(MS_MAX, |ms| ms.min(MS_MAX))
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).map_or(MS_MAX, |ms| ms.min(MS_MAX))
}

fn unsigned(ms: i64) -> u64 {
    u64::try_from(ms).unwrap_or(0)
}

#[cfg(test)]
mod tests;
