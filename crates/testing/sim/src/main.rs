//! The command line of the simulator.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Parser;
use holdfast_sim::{
    Kind, Plan, Refutation,
    coverage::Coverage,
    run::{Case, Report, run},
    sweep::{describe_failure, run_child, shrink},
};

/// A sweep of this many seeds must have reached every step that can be drawn.
const SEEDS_FOR_STEPS: u64 = 100;
/// A sweep of this many plans must also have seen every expected event.
const SEEDS_FOR_EVENTS: u64 = 500;
/// How many extra seeds such a sweep may spend on the rare steps that it has missed.
const EXTRA_SEEDS: u64 = 50;

/// Runs whole deployments with faults on simulated machines. Exits with 0 if every invariant held.
#[derive(Debug, Parser)]
#[command(name = "simulate")]
struct Flags {
    /// The first seed [default: a random one]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// How many seeds to run [default: 1]
    #[arg(long, value_name = "COUNT")]
    seeds: Option<u64>,
    /// Begin new seeds for this long
    #[arg(long, value_name = "M")]
    minutes: Option<f64>,
    /// Run each seed twice, and fail if the hashes differ
    #[arg(long)]
    twice: bool,
    /// Go on after a seed has failed
    #[arg(long)]
    keep_going: bool,
    /// Skip seeds unless their layout, operations or mishaps have all these words, such as Combined,pause
    #[arg(
        long,
        value_name = "WORDS",
        value_delimiter = ',',
        conflicts_with = "scenario"
    )]
    only: Vec<String>,
    /// In place of plans, draw pairs of mishaps that try to refute the verdict of `ctl check`
    #[arg(long, conflicts_with_all = ["scenario", "steps"])]
    refute: bool,
    /// Run a script in place of the seed's plan
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Run only these steps of the plan
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', num_args = 0..=1, requires = "seed")]
    steps: Option<Vec<usize>>,
    /// How many runs may be spent on shrinking a failure
    #[arg(long, value_name = "RUNS", default_value_t = 40)]
    shrink: usize,
    /// How many lines of a failure's history to print
    #[arg(long, value_name = "COUNT", default_value_t = 80)]
    lines: usize,
    /// Print the history and the servers' logs as they happen, and shrink nothing
    #[arg(long)]
    verbose: bool,
    /// Write the counts of all events and overlapping pairs to a file
    #[arg(long, value_name = "FILE")]
    coverage: Option<PathBuf>,
    #[arg(long, hide = true)]
    child: Option<String>,
}

impl Flags {
    /// Whether the seeds run whole plans.
    fn draws_plans(&self) -> bool {
        !self.refute && self.scenario.is_none() && self.steps.is_none()
    }
}

fn main() -> anyhow::Result<ExitCode> {
    holdfast_sim_os::disable_address_randomization();
    let flags = Flags::parse();
    if let Some(case) = &flags.child {
        println!(
            "{}",
            serde_json::to_string(&run(serde_json::from_str(case)?)?)?
        );
        return Ok(ExitCode::SUCCESS);
    }
    Ok(if sweep(&flags)? {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Runs the seeds that the flags select, and returns whether the sweep passed.
fn sweep(flags: &Flags) -> anyhow::Result<bool> {
    let began = Instant::now();
    let count = flags
        .seeds
        .unwrap_or(if flags.minutes.is_some() { u64::MAX } else { 1 });
    let mut next = flags.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let mut runs = 0;
    let mut hash = 0_u64;
    let mut failed = Vec::new();
    let mut simulated = Duration::ZERO;
    let mut cpu = Duration::ZERO;
    let mut coverage = Coverage::default();
    let mut is_time_up = false;
    let mut extra_seeds = 0;
    while failed.is_empty() || flags.keep_going {
        let case = if runs < count && !is_time_up {
            case_of(flags, find_seed(flags, next, &flags.only)?)
        } else if extra_seeds < EXTRA_SEEDS
            && let Some(step) = step_to_repeat(flags, &coverage, runs - extra_seeds)
        {
            extra_seeds += 1;
            println!("an extra seed for {step}");
            extra_case(flags, next, step)?
        } else {
            break;
        };
        let seed = case.seed;
        let (report, has_passed) = run_case(flags, &case)?;
        next = seed.wrapping_add(1);
        runs += 1;
        hash = hash.rotate_left(1) ^ report.hash;
        simulated += report.simulated;
        cpu += report.cpu;
        coverage.add(&report.record);
        failed.extend((!has_passed).then_some(seed));
        is_time_up = flags
            .minutes
            .is_some_and(|minutes| began.elapsed().as_secs_f64() >= minutes * 60.0);
    }
    if let Some(path) = &flags.coverage {
        fs::write(path, coverage.details())?;
    }
    if let Some(counters) = coverage.counters() {
        println!("happened: {counters}");
    }
    if runs > 1 && flags.draws_plans() {
        let missing = coverage.missing_events();
        println!("{}\nnever happened: {missing:?}", coverage.summary());
    }
    let unreached = unreached(flags, &coverage, runs - extra_seeds);
    let verdict = match (failed.is_empty(), unreached.is_empty()) {
        (true, true) => "every invariant held".to_owned(),
        (true, false) => format!("FAILED, as these were never reached: {unreached:?}"),
        (false, true) => format!("FAILED {failed:?}"),
        (false, false) => format!("FAILED {failed:?}, and never reached {unreached:?}"),
    };
    println!(
        "seeds: {runs}, {:.1} simulated seconds per CPU second",
        simulated.div_duration_f64(cpu)
    );
    println!("{verdict}; hash {hash:016x}");
    Ok(failed.is_empty() && unreached.is_empty())
}

/// What a sweep of so many seeds must have reached, and has not.
fn unreached(flags: &Flags, coverage: &Coverage, seeds: u64) -> BTreeSet<String> {
    if seeds < SEEDS_FOR_STEPS || !flags.only.is_empty() {
        return BTreeSet::new();
    }
    if flags.refute {
        return &coverage.missing_mishaps() | &coverage.missing_recoveries();
    }
    let missing = if !flags.draws_plans() {
        BTreeSet::new()
    } else if seeds < SEEDS_FOR_EVENTS {
        coverage.missing_steps()
    } else {
        coverage.missing_events()
    };
    missing.into_iter().map(str::to_owned).collect()
}

/// A step with which a further seed may reach what a sweep still lacks.
fn step_to_repeat(flags: &Flags, coverage: &Coverage, seeds: u64) -> Option<String> {
    let first = unreached(flags, coverage, seeds).pop_first()?;
    if flags.refute {
        coverage.missing_mishaps().pop_first()
    } else if seeds < SEEDS_FOR_EVENTS {
        Some(first)
    } else {
        coverage.missing_operation().map(str::to_owned)
    }
}

/// The next seed that has this step. Its other faults are left out, as they may keep the step from
/// succeeding.
fn extra_case(flags: &Flags, first: u64, step: String) -> anyhow::Result<Case> {
    let words = [step];
    let mut case = case_of(flags, find_seed(flags, first, &words)?);
    if !flags.refute {
        let steps = Plan::draw(case.seed).steps.into_iter().enumerate();
        let kept = steps
            .filter(|(_, it)| it.operation.kind != Kind::Fault || it.operation.name == words[0]);
        case.steps = Some(kept.map(|(number, _)| number).collect());
    }
    Ok(case)
}

/// The first seed from `first` on that draws all `words`.
fn find_seed(flags: &Flags, first: u64, words: &[String]) -> anyhow::Result<u64> {
    let fits = |seed: &u64| {
        if flags.refute {
            let description = Refutation::draw(*seed).to_string();
            return words.iter().all(|word| description.contains(word));
        }
        let Plan { layout, steps } = Plan::draw(*seed);
        let has = |word: &String| {
            layout.to_string().contains(word)
                || steps.iter().any(|step| step.operation.name == word)
        };
        words.iter().all(has)
    };
    let found = (first..=u64::MAX).take(20_000).find(fits);
    found.ok_or_else(|| anyhow::anyhow!("no seed draws all of {words:?}"))
}

fn case_of(flags: &Flags, seed: u64) -> Case {
    Case {
        seed,
        scenario: flags.scenario.clone(),
        refutes: flags.refute,
        steps: flags.steps.clone(),
        verbose: flags.verbose,
    }
}

fn run_case(flags: &Flags, case: &Case) -> anyhow::Result<(Report, bool)> {
    // This path stays valid when a build replaces the program during a sweep.
    let program = Path::new("/proc/self/exe");
    let seed = case.seed;
    let report = run_child(program, case)?;
    let Report {
        layout,
        simulated,
        cpu,
        hash,
        ..
    } = &report;
    println!("seed {seed}: {layout}; {simulated:.0?} in {cpu:.1?} of CPU time; hash {hash:016x}");
    let mut has_passed = report.record.violation.is_none();
    if !has_passed {
        let runs = if flags.verbose || case.refutes || case.scenario.is_some() {
            0
        } else {
            flags.shrink
        };
        let (case, report) = shrink(program, case.clone(), report.clone(), runs)?;
        let lines = if flags.verbose { 0 } else { flags.lines };
        println!(
            "{}",
            describe_failure(&case, &report, lines).unwrap_or_default()
        );
    }
    if flags.twice {
        let again = run_child(program, case)?;
        if again.hash != report.hash {
            has_passed = false;
            println!(
                "seed {seed} is not repeatable: the second hash is {:016x}",
                again.hash
            );
            let mut lines = report.record.lines.iter().zip(&again.record.lines);
            if let Some((first, second)) = lines.find(|(first, second)| first != second) {
                println!("the histories part at\n{first}\n{second}");
            }
        }
    }
    Ok((report, has_passed))
}
