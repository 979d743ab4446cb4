//! Prepares the real process for a simulation.

use std::{env, mem, os::unix::process::CommandExt, process::Command};

use rustix::process::{Resource, getrlimit, setrlimit};

/// Starts this program again with fixed addresses, from which some libraries seed their hash maps.
/// Returns if they are fixed already, or if the system forbids that, as containers may.
///
/// # Panics
/// If the program can't be started again.
#[expect(clippy::disallowed_methods, reason = "it runs before the simulation")]
pub fn disable_address_randomization() {
    const QUERY: libc::c_ulong = 0xffff_ffff;
    // SAFETY: the calls take no pointer, and affect only the next `exec`.
    let has_changed = unsafe {
        let flags = libc::personality(QUERY);
        let fixed = flags | libc::ADDR_NO_RANDOMIZE;
        fixed != flags && libc::personality(fixed.cast_unsigned().into()) != -1
    };
    if has_changed {
        let program = env::current_exe().expect("the path of this program");
        let error = Command::new(program).args(env::args_os().skip(1)).exec();
        panic!("cannot start this program again: {error}");
    }
}

/// Removes the environment variables, and allows open files for many processes.
#[expect(clippy::disallowed_methods, reason = "it sets up the real process")]
pub(crate) fn isolate() {
    for (key, _) in env::vars_os().filter(|(key, _)| key != "RUST_BACKTRACE") {
        // SAFETY: a simulation begins in a process without other threads.
        unsafe { env::remove_var(key) };
    }
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("a soft limit may rise to the hard one");
}

/// Keeps this thread and those that it starts on one core. Only one runs at a time, and waking
/// another core for each switch would take longer than the work between two switches.
pub(crate) fn stay_on_this_core() {
    // SAFETY: zeros are an empty set, and the size is that of the set. A failure only costs time.
    unsafe {
        if let Ok(core) = usize::try_from(libc::sched_getcpu()) {
            let mut cores: libc::cpu_set_t = mem::zeroed();
            libc::CPU_SET(core, &mut cores);
            libc::sched_setaffinity(0, size_of_val(&cores), &raw const cores);
        }
    }
}
