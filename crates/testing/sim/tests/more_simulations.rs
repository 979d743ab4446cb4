//! The seeds and scenarios that the first tier has no time for.

#[path = "simulation/runs.rs"]
mod runs;

use std::process::ExitCode;

use libtest_mimic::Arguments;

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), runs::by_tier().1).exit_code()
}
