//! One run of the checker: the number of states, the time, the findings, and readable
//! counterexamples.

use std::time::{Duration, Instant};

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use crate::action::{self, Action};
use crate::model::QuorumLog;
use crate::state::State;

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Number of different states.
    pub unique: usize,
    /// Number of states reached, counting repetitions.
    pub generated: usize,
    /// Length of the longest path.
    pub depth: usize,
    /// How long the exploration took.
    pub time: Duration,
    /// Whether all states were explored.
    pub is_complete: bool,
    /// Properties that were violated, each with its counterexample.
    pub violated: Vec<(&'static str, Vec<String>)>,
    /// What should have been observed, and was not.
    pub unseen: Vec<&'static str>,
}

impl Outcome {
    /// Whether all properties held, and every expected event was observed.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.is_complete && self.violated.is_empty() && self.unseen.is_empty()
    }

    /// The counterexample of `property`, if one was found.
    #[must_use]
    pub fn counterexample(&self, property: &str) -> Option<&[String]> {
        let found = self.violated.iter().find(|(name, _)| *name == property);
        found.map(|(_, steps)| &steps[..])
    }
}

/// Explores all states of `log` with this many threads. Stops early when all properties in `until`
/// are violated; if `until` is empty, when any property is; and after `limit`.
#[must_use]
pub fn explore(log: QuorumLog, threads: usize, limit: Duration, until: &[&'static str]) -> Outcome {
    log.scope.assert_fits();
    let stop = if until.is_empty() {
        HasDiscoveries::AnyFailures
    } else {
        HasDiscoveries::AllOf(until.iter().copied().collect())
    };
    let began = Instant::now();
    let checker = log
        .checker()
        .threads(threads)
        .finish_when(stop)
        .timeout(limit)
        .spawn_bfs()
        .join();
    let time = began.elapsed();
    let discoveries = checker.discoveries();
    let mut outcome = Outcome {
        unique: checker.unique_state_count(),
        generated: checker.state_count(),
        depth: checker.max_depth(),
        time,
        is_complete: time < limit,
        violated: Vec::new(),
        unseen: Vec::new(),
    };
    for property in log.properties() {
        match (property.expectation, discoveries.get(property.name)) {
            (Expectation::Sometimes, None) => outcome.unseen.push(property.name),
            (Expectation::Always, Some(path)) => {
                let states = path.clone().into_states();
                outcome
                    .violated
                    .push((property.name, describe_path(&log, &states)));
            }
            _ => {}
        }
    }
    outcome
}

/// The steps of a path, described in words. In the checker's states, the nodes are sorted, so this
/// follows the path again with nodes that keep their numbers.
fn describe_path(log: &QuorumLog, sorted: &[State]) -> Vec<String> {
    let mut state = State::first(&log.scope);
    let mut described = Vec::new();
    for goal in &sorted[1..] {
        let mut actions: Vec<Action> = Vec::new();
        action::candidates(&log.scope, &state, &mut actions);
        let step = actions.into_iter().find_map(|action| {
            let after = action::apply(log, &state, action)?;
            let mut same = after;
            same.sort_symmetric(&log.scope);
            (same == *goal).then_some((action, after))
        });
        let (action, after) = step.expect("sorted or not, a state has the same steps");
        described.push(action::describe(&log.scope, &state, action, &after));
        state = after;
    }
    described
}
