//! Runs many seeds, each in its own process: a second run in the same process would find what the
//! first one left in thread-locals.

use std::{
    ops::Range,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::Outcome;

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// Whether every invariant held.
    pub passed: bool,
    /// What the process printed.
    pub output: String,
    /// The numbers in the run's summary line: see [`line`].
    pub figures: Vec<(String, u64)>,
    /// Hash of all events.
    pub trace_hash: String,
}

/// The summary line of a run.
#[must_use]
pub fn line(outcome: &Outcome) -> String {
    let counts = outcome.counts;
    format!(
        "run seed={} simulated_ms={} events={} acknowledged={} unknown={} rejected={} read={} \
         confirmed={} uploaded={} opened={} rolled={} crashes={} losses={} faults={} \
         trace={:016x}",
        outcome.seed,
        outcome.simulated.as_millis(),
        counts.events,
        counts.acknowledged,
        counts.unknown,
        counts.rejected,
        counts.read,
        counts.confirmed,
        counts.uploaded,
        counts.opened,
        counts.rolled,
        counts.crashes,
        counts.losses,
        counts.faults,
        outcome.trace_hash,
    )
}

/// Runs seeds with this program, `jobs` at the same time, each with these additional arguments.
#[must_use]
pub fn seeds(program: &Path, seeds: Range<u64>, jobs: u64, arguments: &[String]) -> Vec<Run> {
    let next = AtomicU64::new(seeds.start);
    let mut runs: Vec<Run> = std::thread::scope(|scope| {
        let work = || {
            let mut runs = Vec::new();
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= seeds.end {
                    return runs;
                }
                runs.push(one(program, seed, arguments));
            }
        };
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        let done = workers.into_iter().map(|w| w.join());
        done.flat_map(|runs| runs.expect("a worker only starts processes"))
            .collect()
    });
    runs.sort_by_key(|run| run.seed);
    runs
}

/// Runs one seed in its own process.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "it starts the simulations")]
pub fn one(program: &Path, seed: u64, arguments: &[String]) -> Run {
    let ran = Command::new(program)
        .args(["--seed", &seed.to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let (passed, output) = match ran {
        Ok(ran) => {
            let text = String::from_utf8_lossy(&ran.stdout).into_owned();
            let errors = String::from_utf8_lossy(&ran.stderr).into_owned();
            (ran.status.success(), text + &errors)
        }
        Err(error) => (false, format!("seed {seed} does not start: {error}")),
    };
    let summary_line = output.lines().rev().find(|line| line.starts_with("run "));
    let words = summary_line.unwrap_or_default().split(' ');
    let pairs: Vec<(&str, &str)> = words.filter_map(|word| word.split_once('=')).collect();
    let figures = pairs
        .iter()
        .filter_map(|(name, value)| Some(((*name).to_owned(), value.parse().ok()?)));
    let trace = pairs.iter().find(|(name, _)| *name == "trace");
    Run {
        seed,
        passed,
        figures: figures.filter(|(name, _)| name != "trace").collect(),
        trace_hash: trace.map_or_else(String::new, |(_, hash)| (*hash).to_owned()),
        output,
    }
}

/// The sum of one figure over all runs.
#[must_use]
pub fn total(runs: &[Run], figure: &str) -> u64 {
    let figures = runs.iter().flat_map(|run| &run.figures);
    figures
        .filter(|(name, _)| name == figure)
        .map(|(_, value)| value)
        .sum()
}

/// Summarises all runs in one line.
#[must_use]
pub fn summary(runs: &[Run]) -> String {
    let names = [
        "acknowledged",
        "unknown",
        "rejected",
        "read",
        "confirmed",
        "uploaded",
        "opened",
        "rolled",
        "crashes",
        "losses",
        "faults",
    ];
    let mut text = format!(
        "{} seeds, {} failed, {} s simulated",
        runs.len(),
        runs.iter().filter(|run| !run.passed).count(),
        total(runs, "simulated_ms") / 1_000,
    );
    for name in names {
        text += &format!(", {} {name}", total(runs, name));
    }
    text
}
