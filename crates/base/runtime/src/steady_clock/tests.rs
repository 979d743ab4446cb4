//! Machines whose clocks jump, alone and in a cluster.

use super::*;
use crate::ManualClock;

const START: u64 = 1_800_000_000_000;
const DAY: i64 = 86_400_000;
const HOUR: Duration = Duration::from_secs(3_600);
const TICK: Duration = Duration::from_secs(2);

/// Processes, each on a machine of its own.
struct World {
    /// The true time.
    now: u64,
    nodes: Vec<(ManualClock, SteadyClock)>,
}

impl World {
    /// Starts processes at once, on machines whose clocks are wrong by this much.
    fn new(errors: &[i64]) -> Self {
        let mut world = Self {
            now: START,
            nodes: Vec::new(),
        };
        errors.iter().for_each(|error| world.start(*error));
        world
    }

    fn start(&mut self, error: i64) {
        let machine = ManualClock::new(self.now.saturating_add_signed(error));
        let clock = SteadyClock::new(Arc::new(machine.clone()));
        self.nodes.push((machine, clock));
        self.adjust(self.nodes.len() - 1);
    }

    /// Starts the first process again, with or without its machine.
    fn restart(&mut self, error: i64, reboot: bool) {
        let last = self.clock(0).reading();
        self.now += 5_000;
        let machine = ManualClock::new(self.now.saturating_add_signed(error));
        let passed = (!reboot).then_some(Duration::from_secs(5));
        let clock = SteadyClock::resume(Arc::new(machine.clone()), &last, passed);
        self.nodes[0] = (machine, clock);
        self.adjust(0);
    }

    fn clock(&self, at: usize) -> &SteadyClock {
        &self.nodes[at].1
    }

    fn set(&self, at: usize, error: i64) {
        self.nodes[at].0.set(self.now.saturating_add_signed(error));
    }

    fn adjust(&self, at: usize) {
        let now = self.clock(at).monotonic();
        let others = (0..self.nodes.len()).filter(|other| *other != at);
        let answer = |other: usize| PeerReading {
            node: other.to_string().into(),
            reading: self.clock(other).reading(),
            asked: now,
            answered: now,
        };
        let peers: Vec<_> = others.map(answer).collect();
        self.clock(at).adjust(&at.to_string(), &peers, peers.len());
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_secs() / TICK.as_secs() {
            self.now += unsigned(ms(TICK));
            self.nodes.iter().for_each(|(m, _)| m.advance(TICK));
            (0..self.nodes.len()).for_each(|at| self.adjust(at));
        }
    }

    #[track_caller]
    fn assert_off_by(&self, error: i64) {
        for (at, (_, clock)) in self.nodes.iter().enumerate() {
            let off = signed(clock.unix_ms()) - signed(self.now);
            assert!((off - error).abs() <= 10, "{at} is off by {off} ms");
        }
    }
}

#[test]
fn a_short_jump_of_some_or_all_clocks_changes_nothing() {
    for (nodes, wrong) in [(1, 1), (2, 1), (3, 1), (3, 2), (3, 3)] {
        for error in [DAY, -DAY, 1_500] {
            let mut world = World::new(&vec![0; nodes]);
            world.run(TICK);
            (0..wrong).for_each(|at| world.set(at, error));
            world.run(SETTLE - TICK);
            world.assert_off_by(0);
            (0..wrong).for_each(|at| world.set(at, 0));
            world.run(SETTLE * 2);
            world.assert_off_by(0);
            assert_eq!(world.clock(0).reading().steps, []);
        }
    }
}

#[test]
fn a_minority_is_never_believed() {
    let mut world = World::new(&[0, 0, 0]);
    world.set(0, DAY);
    world.run(HOUR);
    world.assert_off_by(0);
}

#[test]
fn a_jump_that_lasts_is_believed_and_makes_nothing_older() {
    for nodes in [1, 3] {
        let mut world = World::new(&vec![0; nodes]);
        let before = world.clock(0).unix_ms();
        (0..nodes).for_each(|at| world.set(at, DAY));
        world.run(SETTLE + TICK * 2);
        world.assert_off_by(DAY);
        let after = world.clock(0).unix_ms();
        // Neither a new process nor a new boot forgets the step.
        match nodes {
            1 => world.restart(DAY, true),
            _ => world.start(DAY),
        }
        let expired = |world: &World| world.clock(world.nodes.len() - 1).unix_ms_ago(HOUR);
        world.run(HOUR - SETTLE - TICK * 10);
        assert!(expired(&world) < before);
        world.run(TICK * 20);
        assert!((before..after).contains(&expired(&world)));
        world.run(SETTLE);
        assert!(expired(&world) >= after);
    }
}

#[test]
fn a_process_that_starts_with_a_wrong_clock_takes_the_time_of_the_others() {
    for error in [DAY, -DAY] {
        for running in [1, 2] {
            let mut world = World::new(&vec![0; running]);
            world.run(TICK * 5);
            world.start(error);
            world.assert_off_by(0);
            world.run(HOUR);
            world.assert_off_by(0);
            assert_eq!(world.clock(running).reading().steps, []);
        }
    }
}

#[test]
fn the_first_process_of_a_cluster_is_outvoted() {
    let mut world = World::new(&[DAY]);
    world.run(TICK * 5);
    world.start(0);
    assert!(world.clock(1).unix_ms_ago(HOUR) < START);
    world.start(0);
    world.run(TICK);
    world.assert_off_by(0);
    assert!(world.clock(0).unix_ms_ago(HOUR) < START);
}

#[test]
fn a_process_that_is_cut_off_does_not_believe_its_machine() {
    let mut world = World::new(&[0, 0]);
    world.run(TICK * 5);
    world.start(DAY);
    world.clock(2).adjust("2", &[], 2);
    world.assert_off_by(0);
}

#[test]
fn a_restart_continues_the_time() {
    for error in [DAY, -DAY] {
        let mut world = World::new(&[0]);
        world.run(HOUR);
        world.restart(error, false);
        world.run(SETTLE / 2);
        world.assert_off_by(0);
        assert!(world.clock(0).is_proven(HOUR * 24));
        // It does not make the wait for a correction longer either.
        world.restart(error, false);
        world.run(SETTLE / 2 + TICK);
        world.assert_off_by(error);
    }
}

#[test]
fn after_a_boot_with_a_clock_that_is_ahead_old_rows_are_back_once_it_is_right() {
    let mut world = World::new(&[0]);
    world.restart(DAY, true);
    world.run(TICK * 5);
    let clock = world.clock(0);
    assert!(!clock.is_proven(HOUR) && clock.is_proven(TICK * 5));
    world.set(0, 0);
    assert!(clock.unix_ms_ago(HOUR) < START);
    assert_eq!(clock.earliest_ms(), world.now);
    world.run(SETTLE + TICK);
    world.assert_off_by(0);
    assert!(world.clock(0).unix_ms_ago(HOUR) < START);
}

#[test]
fn small_differences_are_made_up_slowly_and_a_suspension_at_once() {
    let mut world = World::new(&[0]);
    world.set(0, 500);
    world.run(Duration::from_secs(100));
    world.assert_off_by(100);
    world.run(HOUR);
    world.assert_off_by(500);
    world.now += unsigned(DAY);
    world.set(0, 500);
    world.clock(0).add_suspension(HOUR * 24);
    world.run(TICK);
    world.assert_off_by(500);
    assert!(world.clock(0).unix_ms_ago(HOUR) > START + unsigned(DAY) / 2);
}

#[test]
fn a_slow_answer_is_no_difference() {
    let mut world = World::new(&[0, 0]);
    let asked = world.clock(1).monotonic();
    let reading = world.clock(0).reading();
    world.run(TICK * 2);
    let answer = PeerReading {
        node: "0".into(),
        reading,
        asked,
        answered: world.clock(1).monotonic(),
    };
    world.clock(1).adjust("1", &[answer], 1);
    world.assert_off_by(0);
}

#[test]
fn whatever_the_clocks_do_nothing_is_older_than_it_is() {
    for seed in 1..=40_u64 {
        let mut state = seed;
        let mut below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % bound
        };
        let nodes = 1 + 2 * (seed % 2) as usize;
        let mut world = World::new(&vec![0; nodes]);
        // When each row was written, and its timestamp.
        let mut rows: Vec<(u64, u64)> = Vec::new();
        for _ in 0..20 {
            let error = [0, 0, DAY, -DAY, 60_000, -60_000][below(6) as usize];
            match below(4) {
                0 => world.restart(error, false),
                1 => world.set(below(nodes as u64) as usize, error),
                _ => (0..nodes).for_each(|at| world.set(at, error)),
            }
            world.run(TICK * [1, 30, 500][below(3) as usize]);
            rows.push((world.now, world.clock(nodes - 1).unix_ms()));
            for ttl in [TICK * 20, SETTLE, HOUR] {
                let expired = world.clock(0).unix_ms_ago(ttl);
                for (written, ts) in &rows {
                    let age = signed(world.now - written);
                    let is_due = age + ms(TOLERANCE) >= ms(ttl);
                    assert!(*ts > expired || is_due, "seed {seed}: {age} ms, {ttl:?}");
                }
            }
        }
    }
}
