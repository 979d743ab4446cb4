//! Threads and futexes, on which all of Rust's locks and channels are built.

use std::{
    ffi::{c_int, c_long, c_void},
    ptr,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use libc::{pthread_attr_t, pthread_t, timespec};

use super::{fail, system};
use crate::{
    kernel,
    scheduler::{self, ThreadId, Wait, unsimulated},
};

/// How often the C library repeats the destructors of a thread's keys.
const DESTRUCTOR_ROUNDS: usize = 4;

type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

struct Start {
    routine: Routine,
    argument: *mut c_void,
    turn: Arc<AtomicU32>,
}

/// A key whose destructor ends the thread's turn after all other destructors, which may take locks.
static EXIT_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: the pointer is to a local variable.
    let failed = unsafe { libc::pthread_key_create(&raw mut key, Some(next_round)) };
    assert_eq!(failed, 0, "no thread-specific key is left");
    key
});

extern "C" fn next_round(round: *mut c_void) {
    // SAFETY: the key exists, and its value is only used as a number.
    unsafe {
        match round.addr() {
            DESTRUCTOR_ROUNDS => scheduler::exit(libc::pthread_self()),
            round => _ = libc::pthread_setspecific(*EXIT_KEY, ptr::without_provenance(round + 1)),
        }
    }
}

extern "C" fn thread_main(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has leaked this box for this thread.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    scheduler::wait_for_turn(&start.turn);
    scheduler::set_simulated(true);
    next_round(ptr::null_mut());
    (start.routine)(start.argument)
}

fn real_futex(word: &AtomicU32, operation: c_int, value: c_long) {
    let operation = c_long::from(operation | libc::FUTEX_PRIVATE_FLAG);
    let address = word.as_ptr() as c_long;
    // SAFETY: the word outlives the call, and there is no timeout to read.
    unsimulated(|| unsafe { syscall(libc::SYS_futex, address, operation, value, 0, 0, 0) });
}

pub(crate) fn give_turn(turn: &AtomicU32) {
    turn.store(1, Ordering::Release);
    real_futex(turn, libc::FUTEX_WAKE, 1);
}

pub(crate) fn take_turn(turn: &AtomicU32) {
    while turn.swap(0, Ordering::Acquire) == 0 {
        real_futex(turn, libc::FUTEX_WAIT, 0);
    }
}

pub(crate) fn join_real(thread: pthread_t) {
    // SAFETY: only the scheduler knows real handles, and it joins each once.
    unsimulated(|| unsafe { pthread_join(thread, ptr::null_mut()) });
}

/// # Safety
/// As for the system call.
unsafe fn futex(
    word: *const AtomicU32,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> c_long {
    let wait = Wait::Futex(word.addr());
    let origin = match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => return kernel::with(|it| it.wake(wait, value as usize)) as c_long,
        libc::FUTEX_WAIT => crate::now(),
        libc::FUTEX_WAIT_BITSET => Duration::ZERO,
        other => panic!("futex operation {other} is not simulated"),
    };
    // SAFETY: a wait has a valid word, and a valid timeout or none.
    let (word, timeout) = unsafe { (&*word, timeout.as_ref()) };
    if word.load(Ordering::Relaxed) != value {
        return fail(libc::EAGAIN);
    }
    if scheduler::block(wait, timeout.map(|it| origin + system::duration(it))) {
        0
    } else {
        fail(libc::ETIMEDOUT)
    }
}

replace! {
    fn syscall(number: c_long, a: c_long, b: c_long, c: c_long, d: c_long, e: c_long, f: c_long) -> c_long
    where (matches!(number, libc::SYS_futex | libc::SYS_getrandom)) {
        match number {
            libc::SYS_futex => futex(a as _, b as _, c as _, d as _),
            _ => libc::getrandom(a as _, b as _, 0) as c_long,
        }
    }

    // The caller's handle is the simulated thread's number, because a real handle may be reused
    // once its thread ends.
    fn pthread_create(handle: *mut pthread_t, attributes: *const pthread_attr_t, routine: Routine, argument: *mut c_void) -> c_int {
        kernel::with(|kernel| {
            let id = kernel.add_thread(kernel.process());
            let turn = Arc::clone(&kernel.threads[id].turn);
            let start = Box::into_raw(Box::new(Start { routine, argument, turn }));
            let failed = pthread_create(handle, attributes, thread_main, start.cast());
            assert_eq!(failed, 0, "the real system refuses another thread");
            *handle = id as pthread_t;
            kernel.run_after(kernel.now, id);
        });
        0
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
        assert!(result.is_null(), "the results of threads are not simulated");
        let id = handle as ThreadId;
        if !kernel::with(|kernel| kernel.threads[id].has_exited) {
            scheduler::block(Wait::Exit(id), None);
        }
        0
    }

    fn pthread_detach(handle: pthread_t) -> c_int {
        0
    }

    fn sched_yield() -> c_int {
        scheduler::sleep(Duration::ZERO);
        0
    }

    // A thread with a low priority would hold up all others.
    fn setpriority(which: c_int, who: libc::id_t, priority: c_int) -> c_int {
        0
    }
}
