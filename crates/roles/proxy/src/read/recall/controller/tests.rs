//! The controller with simulated queries, whose traits and misses are drawn from a seeded generator.

use std::{array::from_fn, iter::repeat_with};

use super::*;
use crate::read::recall::curve::{LEVELS, Misses};

const TARGET: f32 = 0.98;
const ALLOWED: f32 = 1.0 - TARGET;
const TOLERANCE: f32 = 0.01;
/// The time of a search at any level, and of a sample.
const SEARCH: Duration = Duration::from_millis(1);
const SAMPLE: Duration = Duration::from_millis(10);

/// Simulated queries.
#[derive(Clone, Copy)]
struct Queries {
    /// The level at which they reach the target. Each level below doubles their misses.
    needed: f32,
    /// The mean of their first trait, in standard deviations.
    shift: f32,
    /// The share of their hits that are in an index.
    indexed: f32,
    segment: i64,
    /// The version of the manifest.
    version: u64,
    /// The share of the rows that are in IVF lists.
    in_lists: f32,
}

const EASY: Queries = Queries {
    needed: -4.0,
    shift: 0.0,
    indexed: 1.0,
    segment: 1,
    version: 1,
    in_lists: 0.0,
};
const HARD: Queries = Queries {
    needed: -0.5,
    shift: 1.5,
    ..EASY
};

struct World {
    controller: Controller,
    random: u64,
    samples: usize,
}

impl World {
    /// Runs a test with several seeds.
    fn each(test: impl Fn(&mut Self)) {
        for seed in 0..3 {
            test(&mut Self {
                controller: Controller::new(TARGET, true),
                random: seed,
                samples: 0,
            });
        }
    }

    fn uniform(&mut self) -> f32 {
        self.random = self
            .random
            .wrapping_mul(2_862_933_555_777_941_757)
            .wrapping_add(3_037_000_493);
        (self.random >> 40) as f32 / (1 << 24) as f32
    }

    fn normal(&mut self) -> f32 {
        repeat_with(|| self.uniform()).take(3).sum::<f32>() * 2.0 - 3.0
    }

    /// Runs one search as the proxy does. Returns the expected miss rate of its answers.
    fn search(&mut self, caller: u64, queries: Queries, count: usize) -> f32 {
        self.controller.note_versions(queries.version);
        let first = self.controller.level(CallerId(caller));
        let answer = || {
            let mut traits: Traits = from_fn(|_| self.normal());
            traits[0] += queries.shift;
            Answer {
                traits: Some(traits),
                segment: Some(queries.segment),
            }
        };
        let answers: Vec<Answer> = repeat_with(answer).take(count).collect();
        let took = SEARCH * count as u32;
        let verdicts = self
            .controller
            .judge(CallerId(caller), &answers, took, usize::MAX);
        let rate =
            |level: f32| queries.indexed * (ALLOWED * (queries.needed - level).exp2()).min(0.9);
        let mut learned = Vec::new();
        for (answer, verdict) in answers.iter().zip(&verdicts).filter(|it| it.1.is_sampled) {
            // Real queries miss several hits at once, too.
            let draws: [f32; 5] = from_fn(|_| self.uniform());
            let missed = |level| draws.iter().filter(|it| **it < rate(level)).count() as f32 / 5.0;
            let mut misses = Misses::default();
            LEVELS.for_each(|level| misses.set(level, missed(level as f32)));
            let sample = Sample {
                traits: answer.traits,
                misses,
                indexed: queries.indexed,
            };
            learned.push((*verdict, missed(verdict.level.max(first)), sample));
            self.controller.note_lists(queries.in_lists);
            self.controller.set_sample_cost(SAMPLE);
        }
        self.samples += learned.len();
        self.controller.learn(&learned);
        verdicts
            .iter()
            .map(|it| rate(it.level.max(first)))
            .sum::<f32>()
            / count as f32
    }

    /// The miss rate of `count` queries in searches of ten, from one caller.
    fn run(&mut self, queries: Queries, count: usize) -> f32 {
        let searches = repeat_with(|| self.search(0, queries, 10)).take(count / 10);
        searches.sum::<f32>() / (count / 10) as f32
    }

    /// The miss rate of `hard` queries from `caller`, between which caller 0 sends three times as many easy ones.
    fn mix(&mut self, caller: u64, hard: Queries, count: usize) -> f32 {
        let round = || {
            self.search(0, EASY, 3);
            self.search(caller, hard, 1)
        };
        repeat_with(round).take(count).sum::<f32>() / count as f32
    }
}

/// Asserts that a miss rate reaches the target, at no more than twice the effort that this takes.
#[track_caller]
fn assert_near_target(missed: f32) {
    assert!(
        (ALLOWED / 2.0..ALLOWED + TOLERANCE).contains(&missed),
        "{missed}"
    );
}

#[test]
fn the_effort_falls_to_what_the_target_needs_and_then_samples_become_rare() {
    World::each(|world| {
        assert_eq!(world.controller.level(CallerId(0)), 0.0);
        for _ in 0..7 {
            assert!(world.run(EASY, 200) < ALLOWED + TOLERANCE);
        }
        assert_near_target(world.run(EASY, 600));
        world.samples = 0;
        assert_near_target(world.run(EASY, 20_000));
        assert!((20..200).contains(&world.samples), "{}", world.samples);
    });
}

#[test]
fn the_effort_rises_for_queries_that_calibration_has_missed() {
    World::each(|world| {
        let queries = Queries {
            needed: 3.0,
            ..EASY
        };
        world.run(queries, 1_000);
        assert_near_target(world.run(queries, 1_000));
    });
}

#[test]
fn the_first_queries_get_more_effort_as_soon_as_samples_show_the_need() {
    World::each(|world| {
        // At the calibrated effort, these miss four times what is allowed.
        let queries = Queries {
            needed: 2.0,
            ..EASY
        };
        world.run(queries, 150);
        let missed = world.run(queries, 100);
        assert!(missed < 3.0 * ALLOWED, "{missed}");
    });
}

#[test]
fn a_cautious_class_only_raises_the_effort() {
    World::each(|world| {
        world.controller = Controller::new(TARGET, false);
        world.run(EASY, 2_000);
        assert_eq!(world.controller.level(CallerId(0)), 0.0);
        world.run(
            Queries {
                needed: 3.0,
                ..EASY
            },
            3_000,
        );
        assert!(world.controller.level(CallerId(0)) > 2.0);
    });
}

#[test]
fn a_search_with_unfamiliar_queries_is_answered_with_caution_and_the_old_kind_is_remembered() {
    World::each(|world| {
        world.run(EASY, 2_000);
        assert!(world.search(0, HARD, 100) < ALLOWED);
        assert!(world.run(HARD, 1_000) < ALLOWED + TOLERANCE);
        world.run(EASY, 200);
        assert_near_target(world.run(EASY, 200));
        let one_by_one = repeat_with(|| world.search(0, HARD, 1)).take(200);
        assert!(one_by_one.sum::<f32>() / 200.0 < ALLOWED + 0.05);
    });
}

#[test]
fn samples_show_a_change_that_the_traits_do_not() {
    World::each(|world| {
        world.run(EASY, 2_000);
        let hidden = Queries { shift: 0.0, ..HARD };
        world.run(hidden, 1_500);
        assert!(world.run(hidden, 500) < ALLOWED + TOLERANCE);
    });
}

#[test]
fn two_applications_each_get_their_effort() {
    World::each(|world| {
        for _ in 0..4 {
            assert!(world.mix(1, HARD, 250) < ALLOWED + TOLERANCE);
        }
        assert_near_target(world.run(EASY, 500));
    });
}

#[test]
fn hard_queries_on_a_shared_connection_get_their_own_effort() {
    World::each(|world| {
        let hard = Queries {
            shift: -6.0,
            ..HARD
        };
        world.mix(0, hard, 500);
        let missed = world.mix(0, hard, 500);
        assert!(missed < ALLOWED + TOLERANCE, "{missed}");
    });
}

#[test]
fn rows_without_an_index_do_not_lower_the_effort_and_learning_waits_for_them() {
    for indexed in [0.0, 0.2] {
        World::each(|world| {
            world.run(Queries { indexed, ..EASY }, 3_000);
            assert!(world.run(EASY, 200) < ALLOWED + TOLERANCE);
            if indexed == 0.0 {
                world.run(EASY, 2_500);
                assert_near_target(world.run(EASY, 500));
            }
        });
    }
}

#[test]
fn new_segments_are_measured_again() {
    World::each(|world| {
        world.run(
            Queries {
                needed: -2.0,
                ..EASY
            },
            2_000,
        );
        let merged = Queries { segment: 2, ..EASY };
        world.run(merged, 1_500);
        let missed = world.run(merged, 500);
        assert!(missed > ALLOWED / 2.5, "{missed}");
    });
}

#[test]
fn the_effort_of_lists_is_not_used_for_the_graphs_that_replace_them() {
    World::each(|world| {
        let lists = Queries {
            in_lists: 1.0,
            ..EASY
        };
        world.run(lists, 3_000);
        // Another commit, such as a flush of a few rows, costs one sample and nothing else.
        let flushed = Queries {
            version: 2,
            ..lists
        };
        assert_near_target(world.run(flushed, 200));
        let graphs = Queries {
            needed: -1.5,
            version: 3,
            ..EASY
        };
        let missed = world.run(graphs, 200);
        assert!(missed < ALLOWED + TOLERANCE, "{missed}");
        world.run(graphs, 2_000);
        assert_near_target(world.run(graphs, 500));
    });
}

#[test]
fn short_connections_get_a_lower_effort_and_endless_change_has_a_bounded_cost() {
    World::each(|world| {
        for caller in 0..2_000 {
            world.search(caller, EASY, 1);
        }
        assert_near_target(
            (2_000..2_500)
                .map(|caller| world.search(caller, EASY, 1))
                .sum::<f32>()
                / 500.0,
        );
        assert_eq!(world.controller.callers.len(), CALLERS_MAX);

        let change = |world: &mut World, kinds: std::ops::Range<u16>| {
            for shift in kinds.map(|kind| 5.0 * f32::from(kind)) {
                world.run(Queries { shift, ..EASY }, 1_000);
            }
        };
        change(world, 1..8);
        world.samples = 0;
        change(world, 8..18);
        assert!(world.samples < 10_000 / 20, "{}", world.samples);
        assert_eq!(world.controller.kinds.len(), KINDS_MAX);
    });
}
