//! Clocks, randomness, and what else a process can learn about its machine.

use std::{
    ffi::{CStr, c_char, c_int, c_uint},
    ptr, slice,
    time::Duration,
};

use libc::{clockid_t, timespec};
use rand::Rng;

use crate::{
    kernel,
    scheduler::{self, Wait},
};

pub(super) fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec.max(0) as u64, time.tv_nsec as u32)
}

replace! {
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        let now = kernel::with(|kernel| match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => kernel.wall_clock(),
            _ => kernel.now,
        });
        (*time).tv_sec = now.as_secs().cast_signed();
        (*time).tv_nsec = now.subsec_nanos().into();
        0
    }

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int {
        match (clock, flags) {
            (_, 0) => scheduler::sleep(duration(&*time)),
            (libc::CLOCK_MONOTONIC, _) => _ = scheduler::block(Wait::Time, Some(duration(&*time))),
            _ => return libc::ENOTSUP,
        }
        0
    }

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
        clock_nanosleep(libc::CLOCK_MONOTONIC, 0, time, left)
    }

    fn getrandom(buffer: *mut u8, len: usize, flags: c_uint) -> isize where (len > 0) {
        buffer.write_bytes(0, len);
        let buffer = slice::from_raw_parts_mut(buffer, len);
        kernel::with(|kernel| kernel.threads[kernel.running].rng.fill_bytes(buffer));
        len.cast_signed()
    }

    fn getenv(key: *const c_char) -> *const c_char where (CStr::from_ptr(key) != c"RUST_BACKTRACE") {
        let key = CStr::from_ptr(key).to_bytes();
        let value = kernel::with(|kernel| kernel.machine_state().environment.get(key).copied());
        value.map_or(ptr::null(), CStr::as_ptr)
    }

    fn getpid() -> libc::pid_t {
        // Simulated process ids are above all real ones, so that no signal can reach a real
        // process.
        (1 << 23) + crate::Process::current().0 as libc::pid_t
    }

    fn sched_getaffinity(process: libc::pid_t, size: usize, cores: *mut libc::cpu_set_t) -> c_int {
        cores.cast::<u8>().write_bytes(0, size);
        for core in 0..kernel::with(|kernel| kernel.machine_state().cores) {
            libc::CPU_SET(core, &mut *cores);
        }
        0
    }

    fn getrusage(who: c_int, usage: *mut libc::rusage) -> c_int {
        usage.write_bytes(0, 1);
        0
    }

    fn isatty(fd: c_int) -> c_int {
        0
    }

    // These signals must go on ending the real process.
    fn sigaction(signal: c_int, action: *const libc::sigaction, old: *mut libc::sigaction) -> c_int
    where (matches!(signal, libc::SIGINT | libc::SIGTERM | libc::SIGHUP)) {
        scheduler::unsimulated(|| sigaction(signal, ptr::null(), old))
    }
}
