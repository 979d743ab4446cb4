//! The `holdfast` binary.

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    let host = holdfast::System::init();
    holdfast::main(&host, &Vec::from_iter(env::args_os())).into()
}
