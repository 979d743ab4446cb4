//! All that a seed decides before its run begins.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{Kind, Layout, Operation, disasters};

/// One operation of a plan. It begins at its time, whether or not earlier ones have ended.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// When the step begins, counted from when the sites are ready.
    pub at: Duration,
    /// The operation that the step runs.
    pub operation: &'static Operation,
    /// The seed of the step's own random choices.
    pub seed: u64,
}

/// A layout, and steps in the order of their times.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The sites and their settings.
    pub layout: Layout,
    /// The steps.
    pub steps: Vec<Step>,
}

impl Plan {
    /// The plan of a seed.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let layout = Layout::draw(rng, seed);
        let mut seconds = rng.random_range(8..20);
        if layout.division && !layout.namespaces {
            // Each restore, backup and standby copies the dozens of segments of a shard that is
            // divided by vector, and each copy goes on merging them.
            seconds = 4 + seconds / 4;
        }
        let mut steps: Vec<Step> = Vec::new();
        let counts = if seed % 8 == 1 {
            // Many promises about a disaster hold only if nothing else goes wrong.
            steps.extend(draw_disaster(rng, &layout, seconds));
            [
                (Kind::Admin, rng.random_range(0..4)),
                (Kind::Definition, seconds * 2),
                (Kind::Fault, 0),
                (Kind::Rows, seconds * 5),
            ]
        } else if seed % 4 == 3 {
            // A fault excuses a refused command, so some plans have many commands and few faults.
            [
                (Kind::Admin, seconds * 3 / 2),
                (Kind::Definition, seconds),
                (Kind::Fault, rng.random_range(0..3)),
                (Kind::Rows, seconds * 3),
            ]
        } else {
            [
                (Kind::Admin, rng.random_range(0..seconds * 2 / 3)),
                (Kind::Definition, seconds * 2),
                (Kind::Fault, rng.random_range(0..seconds * 2 / 3)),
                (Kind::Rows, seconds * 7),
            ]
        };
        for (kind, count) in counts {
            let weights = draw_weights(rng, &layout, kind);
            for _ in 0..count {
                let Ok((operation, _)) = weights.choose_weighted(rng, |(_, weight)| *weight) else {
                    break;
                };
                // Most calls take milliseconds, and would hardly ever meet at independent times.
                let at = match steps.choose(rng).filter(|_| rng.random_bool(0.6)) {
                    Some(other) => near(rng, other.at),
                    None => Duration::from_millis(rng.random_range(0..seconds * 1000)),
                };
                steps.push(Step {
                    at,
                    operation,
                    seed: rng.random(),
                });
            }
        }
        steps.sort_by_key(|step| step.at);
        Self { layout, steps }
    }

    /// How many steps write large rows.
    pub(crate) fn large_writes(&self) -> usize {
        let names = self.steps.iter().map(|step| step.operation.name);
        names.filter(|name| name.ends_with("_large_rows")).count()
    }
}

/// One fault that needs an operator or a witness. It comes late, when there is something to lose.
fn draw_disaster(rng: &mut StdRng, layout: &Layout, seconds: u64) -> Option<Step> {
    let all = disasters::OPERATIONS.iter().copied().flatten();
    let faults: Vec<&'static Operation> = all
        .filter(|it| it.kind == Kind::Fault && (it.applies)(layout))
        .collect();
    let operation = *faults.choose_weighted(rng, |it| it.weight).ok()?;
    Some(Step {
        at: Duration::from_millis(rng.random_range(seconds * 500..seconds * 1000)),
        operation,
        seed: rng.random(),
    })
}

/// Each run leaves some operations out and favors others, which reaches states that an even mix
/// does not (swarm testing).
fn draw_weights(rng: &mut StdRng, layout: &Layout, kind: Kind) -> Vec<(&'static Operation, u32)> {
    let factors = if kind == Kind::Rows {
        [1, 1, 2, 3]
    } else {
        [0, 1, 1, 4]
    };
    Operation::all()
        .filter(|operation| operation.kind == kind && (operation.applies)(layout))
        .map(|operation| {
            (
                operation,
                operation.weight * factors[rng.random_range(0..factors.len())],
            )
        })
        .collect()
}

fn near(rng: &mut StdRng, time: Duration) -> Duration {
    let scale = 4_u64 << rng.random_range(0..8);
    (time + Duration::from_millis(rng.random_range(0..scale)))
        .saturating_sub(Duration::from_millis(scale / 4))
}
