//! `holdfast-wal-turmoil --seeds 1000` runs that many seeds, each in its own process; `--seed N
//! --trace` repeats one.

use std::process::ExitCode;

use clap::Parser;
#[cfg(feature = "mutants")]
use holdfast_wal_protocol::rules::{Rule, break_rule};
use holdfast_wal_turmoil::{run, sweep};

/// How many lines of its trace a failed seed prints.
const TAIL: usize = 60;

/// Runs the quorum log as it ships on a simulated network. Fails if an invariant does not hold.
#[derive(Parser)]
struct Options {
    /// Number of seeds, each in its own process.
    #[arg(long, default_value_t = 60)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of processes at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Run only this seed, in this process.
    #[arg(long)]
    seed: Option<u64>,
    /// Print everything that the seed did.
    #[arg(long)]
    trace: bool,
    /// The rule of the protocol to break.
    #[cfg(feature = "mutants")]
    #[arg(long = "break", value_parser = rule)]
    broken: Option<Rule>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    match options.seed {
        Some(seed) => {
            #[cfg(feature = "mutants")]
            break_rule(options.broken);
            one(seed, options.trace)
        }
        None => many(&options),
    }
}

#[cfg(feature = "mutants")]
fn rule(name: &str) -> Result<Rule, &'static str> {
    let rule = Rule::ALL.iter().find(|rule| rule.name() == name);
    rule.copied().ok_or("no such rule")
}

fn one(seed: u64, all: bool) -> ExitCode {
    if all {
        // The log lines of the code under test, between those of the trace.
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .without_time()
            .with_writer(std::io::stderr)
            .init();
    }
    let outcome = run(seed, true);
    let failed = outcome.violation.is_some();
    let skip = match (all, failed) {
        (true, _) => 0,
        (false, true) => outcome.trace.len().saturating_sub(TAIL),
        (false, false) => outcome.trace.len(),
    };
    for line in outcome.trace.iter().skip(skip) {
        println!("{line}");
    }
    println!("{}", sweep::line(&outcome));
    match outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("seed {seed}: {violation}");
            ExitCode::FAILURE
        }
    }
}

fn many(options: &Options) -> ExitCode {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => {
            eprintln!("can't find the file of this program: {error}");
            return ExitCode::from(2);
        }
    };
    // Arguments for each process in addition to its seed.
    #[cfg(feature = "mutants")]
    let arguments = options.broken.map_or(Vec::new(), |rule| {
        vec!["--break".to_owned(), rule.name().to_owned()]
    });
    #[cfg(not(feature = "mutants"))]
    let arguments = Vec::new();
    let began = std::time::Instant::now();
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let runs = sweep::seeds(&program, seeds, options.jobs, &arguments);
    let failed: Vec<&sweep::Run> = runs.iter().filter(|run| !run.passed).collect();
    for run in &failed {
        println!(
            "{}\nrepeat it: {} --seed {} {}",
            run.output,
            program.display(),
            run.seed,
            arguments.join(" ")
        );
    }
    println!("{}, {:?}", sweep::summary(&runs), began.elapsed());
    if failed.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
