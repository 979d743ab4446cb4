//! The controller and its model with simulated queries, whose traits and misses are drawn from a seeded
//! generator. `tests/e2e/api/test_mixed_callers.py` does the same with real indexes.

use std::{array::from_fn, iter::repeat_with};

use super::*;
use crate::read::recall::curve::{LEVELS, Misses};

const TARGET: f32 = 0.98;
const ALLOWED: f32 = 1.0 - TARGET;
const TOLERANCE: f32 = 0.01;
/// The time of a search at any level, and of a sample.
const SEARCH: Duration = Duration::from_millis(1);
const SAMPLE: Duration = Duration::from_millis(10);
/// The samples of this many queries arrive together.
const BATCH: usize = 100;

/// A kind of simulated queries.
#[derive(Clone, Copy)]
struct Kind {
    /// The level at which its queries reach the target. Each level below doubles their misses.
    needed: f32,
    /// The mean of their first trait, in standard deviations.
    shift: f32,
    index: Option<IndexType>,
    segment: i64,
    /// Whether it is one query, which is sent again and again.
    is_repeated: bool,
}

const EASY: Kind = Kind {
    needed: -4.0,
    shift: 0.0,
    index: Some(IndexType::Graph),
    segment: 1,
    is_repeated: false,
};
const HARD: Kind = Kind {
    needed: -1.0,
    shift: 5.0,
    ..EASY
};
const HEALTH_CHECK: Kind = Kind {
    needed: -20.0,
    is_repeated: true,
    ..EASY
};

impl Kind {
    /// The expected share of its hits that a query misses.
    fn missed(&self, level: f32) -> f32 {
        let missed = (ALLOWED * (self.needed - level).exp2()).min(0.9);
        self.index.map_or(0.0, |_| missed)
    }
}

struct World {
    controller: Controller,
    model: Model,
    random: u64,
    samples: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            controller: Controller::new(TARGET, 10, true),
            model: Model::default(),
            random: seed,
            samples: 0,
        }
    }

    /// A world that has learnt the effort of [`EASY`].
    fn after_easy_queries(seed: u64) -> Self {
        let mut world = Self::new(seed);
        world.run(EASY, 1_200);
        world
    }

    fn bits(&mut self) -> u32 {
        self.random = self
            .random
            .wrapping_mul(2_862_933_555_777_941_757)
            .wrapping_add(3_037_000_493);
        (self.random >> 32) as u32
    }

    fn uniform(&mut self) -> f32 {
        (self.bits() >> 8) as f32 / (1 << 24) as f32
    }

    fn normal(&mut self) -> f32 {
        repeat_with(|| self.uniform()).take(3).sum::<f32>() * 2.0 - 3.0
    }

    /// Answers a query of each of these kinds as the proxy does. Returns what each is expected to miss.
    fn answer(&mut self, queries: &[Kind]) -> Vec<f32> {
        let mut misses = Vec::new();
        for batch in queries.chunks(BATCH) {
            let versions =
                batch[0].segment.unsigned_abs() + u64::from(batch[0].index == EASY.index);
            let took = SEARCH * batch.len() as u32;
            self.controller.note_search(Duration::ZERO, took, versions);
            misses.extend(batch.iter().map(|kind| self.answer_one(kind)));
            self.fit();
        }
        misses
    }

    fn answer_one(&mut self, kind: &Kind) -> f32 {
        let mut traits: Traits = from_fn(|_| self.normal());
        let mut fingerprint = self.bits();
        if kind.is_repeated {
            (traits, fingerprint) = ([0.0; 4], 1);
        }
        traits[0] += kind.shift;
        let verdict = self.model.judge(Some(&traits));
        let is_lowered =
            (verdict.effort.index == IndexType::Ivf) == (kind.index == Some(IndexType::Ivf));
        let floor = if is_lowered { f32::MIN } else { 0.0 };
        let level = verdict.effort.level().max(floor);
        let answer = Answer {
            query: fingerprint.into(),
            key: fingerprint ^ kind.segment as u32,
            traits: Some(traits),
            segment: Some(kind.segment),
            verdict,
        };
        if let Some(choice) = self.controller.choose(&answer) {
            let draws: [f32; 10] = from_fn(|_| self.uniform());
            let missed =
                |level| draws.iter().filter(|it| **it < kind.missed(level)).count() as f32 / 10.0;
            let mut misses = Misses::default();
            LEVELS.for_each(|level| misses.set(level, missed(level as f32)));
            let sample = Sample {
                query: answer.query,
                fingerprint,
                answer: answer.key,
                traits: answer.traits,
                misses,
                index: kind.index,
                indexed: 1.0,
                is_targeted: choice == Choice::Targeted,
                is_hidden: false,
            };
            self.controller.add(sample, &verdict, missed(level));
            self.controller.set_sample_cost(SAMPLE);
            self.samples += 1;
        }
        kind.missed(level)
    }

    fn fit(&mut self) {
        while let Some(fit) = self.controller.start_fit() {
            self.model = fit();
            self.controller.check(&self.model);
        }
    }

    /// The mean miss rate of `count` queries of one kind.
    fn run(&mut self, kind: Kind, count: usize) -> f32 {
        mean(&self.answer(&vec![kind; count]))
    }

    /// The miss rates of `count` queries of `rare`, each after `between` queries of `frequent`.
    fn mix(&mut self, frequent: Kind, between: usize, rare: Kind, count: usize) -> Vec<f32> {
        let round = [vec![frequent; between], vec![rare]].concat();
        let misses = self.answer(&round.repeat(count)).into_iter();
        misses.skip(between).step_by(between + 1).collect()
    }
}

fn mean(values: &[f32]) -> f32 {
    values.iter().sum::<f32>() / values.len() as f32
}

/// Asserts that a miss rate reaches the target, at no more than twice the effort that this takes.
#[track_caller]
fn assert_near_target(missed: f32) {
    let wanted = ALLOWED / 2.0..ALLOWED + TOLERANCE;
    assert!(wanted.contains(&missed), "{missed}");
}

/// Asserts that any 200 of these queries are within twice the tolerance of the target, and all together
/// within the tolerance.
#[track_caller]
fn assert_served(misses: &[f32]) {
    let worst = misses.windows(200).map(mean).fold(0.0, f32::max);
    assert!(worst < ALLOWED + 2.0 * TOLERANCE, "{worst}");
    assert!(mean(misses) < ALLOWED + TOLERANCE, "{}", mean(misses));
}

#[test]
fn the_effort_falls_to_what_the_target_needs_and_then_samples_become_rare() {
    let mut world = World::new(1);
    assert_served(&world.answer(&[EASY; 1_200]));
    let before = world.samples;
    assert_near_target(world.run(EASY, 4_000));
    assert!(world.samples - before < 4_000 / 25, "{}", world.samples);
}

#[test]
fn a_repeated_query_is_sampled_once_and_lowers_no_effort() {
    let mut world = World::new(2);
    world.run(HEALTH_CHECK, 2_000);
    assert_eq!(world.samples, 1);
    assert_eq!(world.model.start().level(), 0.0);
    let ordinary = Kind { shift: 0.0, ..HARD };
    assert_served(&world.mix(HEALTH_CHECK, 9, ordinary, 400));
}

#[test]
fn a_harder_minority_is_served_from_its_first_query_and_costs_the_others_little() {
    // The second needs more than the calibrated effort.
    for (seed, needed, shift) in [(3, -1.0, 5.0), (4, 1.0, 8.0)] {
        let mut world = World::after_easy_queries(seed);
        assert_served(&world.mix(
            EASY,
            32,
            Kind {
                needed,
                shift,
                ..HARD
            },
            300,
        ));
        assert_near_target(world.run(EASY, 500));
    }
}

#[test]
fn an_easy_majority_does_not_hide_what_the_others_miss() {
    let easiest = Kind {
        needed: -9.0,
        shift: -20.0,
        ..EASY
    };
    for (seed, between) in [(5, 1), (6, 10)] {
        assert_served(&World::new(seed).mix(easiest, between, EASY, 700));
    }
}

#[test]
fn what_one_type_of_index_needs_is_not_used_for_the_other() {
    let mut world = World::new(7);
    let lists = Kind {
        index: Some(IndexType::Ivf),
        ..EASY
    };
    world.run(lists, 1_200);
    let graph = Kind { shift: 0.0, ..HARD };
    assert_served(&world.answer(&[graph; 1_200]));
    assert_near_target(world.run(graph, 500));
}

#[test]
fn new_segments_keep_the_effort_unless_they_need_more() {
    let mut world = World::after_easy_queries(8);
    let before = world.samples;
    assert_near_target(world.run(Kind { segment: 3, ..EASY }, 1_000));
    assert!(world.samples - before < 200, "{}", world.samples - before);
    let harder = Kind {
        needed: -2.5,
        segment: 5,
        ..EASY
    };
    world.run(harder, 300);
    assert_near_target(world.run(harder, 1_000));
}

#[test]
fn restored_samples_give_the_same_efforts_without_new_ones() {
    let learnt = World::after_easy_queries(9).controller.learnt().clone();
    let mut world = World::new(10);
    world.controller.restore(learnt, Duration::ZERO);
    world.fit();
    assert_near_target(world.run(EASY, 500));
    assert!(world.samples < 40, "{}", world.samples);
}

#[test]
fn scanned_rows_get_few_samples_and_lower_no_effort() {
    let mut world = World::new(11);
    world.run(
        Kind {
            index: None,
            ..EASY
        },
        3_000,
    );
    assert!(world.samples < 50, "{}", world.samples);
    assert_eq!(world.model.start().level(), 0.0);
    world.run(EASY, 1_200);
    assert_near_target(world.run(EASY, 500));
}

#[test]
fn the_recall_is_that_of_the_answers_that_the_sampled_queries_got_last() {
    let mut world = World::new(12);
    // All are answered with the calibrated effort, before the first model is fitted.
    for _ in 0..300 {
        world.answer_one(&EASY);
    }
    world.fit();
    let missed = |world: &mut World| world.controller.measure(&world.model, usize::MAX).missed();
    assert!(missed(&mut world) < ALLOWED / 4.0);
    for sample in world.controller.learnt().samples.clone() {
        world.controller.choose(&Answer {
            query: sample.query,
            key: sample.answer,
            traits: sample.traits,
            segment: None,
            verdict: world.model.judge(sample.traits.as_ref()),
        });
    }
    assert!(world.controller.have_efforts_changed());
    assert_near_target(missed(&mut world));
}
