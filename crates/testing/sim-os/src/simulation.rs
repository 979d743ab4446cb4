//! Begins and ends a run.

use std::{
    env, fs,
    hash::Hasher,
    panic::{self, AssertUnwindSafe},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use crate::{Machine, calls::setup, kernel, process::STACK_BYTES, scheduler};

static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs `driver` as the first process of a simulation, on the machine `driver`. Its output is real.
/// When it returns, no simulated thread runs again, and the folders of the machines are removed.
///
/// The calling process must have no other thread. It loses its environment variables.
///
/// If the variable `SIMULATION_TRACE` names a file, all that goes into the [hash](trace_hash) is
/// written there. Two such files show where runs of one seed begin to differ.
///
/// # Panics
/// If `driver` panics, if there is no temporary folder, or if this process has already run a
/// simulation.
#[expect(clippy::disallowed_methods, reason = "it sets up the real process")]
pub fn run<T: Send>(seed: u64, driver: impl FnOnce() -> T + Send) -> T {
    let root = tempfile::TempDir::with_prefix("holdfast-sim-").expect("a temporary folder");
    let trace = env::var_os("SIMULATION_TRACE")
        .map(|path| fs::File::create(path).expect("SIMULATION_TRACE"));
    let before = env::current_dir().expect("a working directory");
    env::set_current_dir(&root).expect("the folder exists");
    kernel::boot(
        seed,
        fs::canonicalize(&root).expect("the folder exists"),
        trace,
    );
    setup::isolate();
    record_panics();
    let simulate = || {
        setup::stay_on_this_core();
        let machine = Machine::new("driver");
        kernel::with(|kernel| {
            let process = kernel.add_process(machine, "driver");
            kernel.add_thread(process);
        });
        scheduler::set_simulated(true);
        let result = panic::catch_unwind(AssertUnwindSafe(driver));
        scheduler::set_simulated(false);
        result
    };
    // A new thread has not yet drawn the keys of its hash maps.
    let result = thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let driver = builder.spawn_scoped(scope, simulate).expect("a thread");
        driver.join().flatten()
    });
    env::set_current_dir(before).expect("the working directory still exists");
    result.unwrap_or_else(|panic| panic::resume_unwind(panic))
}

fn record_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if scheduler::is_simulated() {
            let name = kernel::with(|kernel| kernel.processes[kernel.process().0].name.clone());
            let mut panics = PANICS.lock().unwrap_or_else(PoisonError::into_inner);
            panics.push(format!("{name} {panic}"));
        }
        print(panic);
    }));
}

/// The messages of all panics so far, even caught ones, each prefixed with the name of its process.
pub fn panics() -> Vec<String> {
    PANICS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

/// The simulated time since the run began.
pub fn now() -> Duration {
    kernel::with(|kernel| kernel.now)
}

/// A hash of each switch of threads, and of all bytes sent or written to files, with their times.
pub fn trace_hash() -> u64 {
    kernel::with(|kernel| kernel.trace.finish())
}

/// Adds bytes to the [hash](trace_hash).
pub fn record(bytes: &[u8]) {
    kernel::with(|kernel| kernel.record("notes", 0, bytes));
}

/// Sets whether the output of simulated processes is also printed on standard error.
pub fn echo_output(echo: bool) {
    kernel::with(|kernel| kernel.echo_output = echo);
}
