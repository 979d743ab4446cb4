//! Which thread runs. Each simulated thread is a real one that waits for its turn.

use std::{
    cell::Cell,
    sync::{Arc, atomic::AtomicU32},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    Process,
    calls::threads::{give_turn, join_real, take_turn},
    descriptors::Fd,
    kernel::{self, Event, EventId, Kernel},
};

/// How long a woken thread usually waits for a core, at most.
const DELAY_MAX: Duration = Duration::from_micros(40);
/// One in so many wake-ups is late, as on a busy machine. That lets whole calls overtake a thread.
const LATE_ONE_IN: u32 = 300;
const LATE_MAX: Duration = Duration::from_millis(8);

pub(crate) type ThreadId = usize;

/// What a thread waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    Time,
    Futex(usize),
    Exit(ThreadId),
    Descriptor(Fd),
}

pub(crate) struct Thread {
    pub(crate) process: Process,
    /// The source of `getrandom`.
    pub(crate) rng: SmallRng,
    pub(crate) turn: Arc<AtomicU32>,
    pub(crate) has_exited: bool,
    wait: Option<Wait>,
    timeout: Option<EventId>,
    was_woken: bool,
}

thread_local! {
    static SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the system calls of this thread go to the simulation.
pub(crate) fn is_simulated() -> bool {
    SIMULATED.get()
}

pub(crate) fn set_simulated(simulated: bool) {
    SIMULATED.set(simulated);
}

/// Runs `work` with real system calls, while the simulation stands still.
pub fn unsimulated<T>(work: impl FnOnce() -> T) -> T {
    let before = SIMULATED.replace(false);
    let result = work();
    SIMULATED.set(before);
    result
}

/// Lets other threads run until this one is woken or the deadline passes. Returns whether it was
/// woken. Never returns if its process is killed.
pub(crate) fn block(wait: Wait, deadline: Option<Duration>) -> bool {
    let switch = kernel::with(|kernel| {
        let id = kernel.running;
        kernel.waiters.entry(wait).or_default().push_back(id);
        let timeout = deadline.map(|at| kernel.run_after(at, id));
        let thread = &mut kernel.threads[id];
        thread.wait = Some(wait);
        thread.timeout = timeout;
        thread.was_woken = false;
        let next = kernel.next_thread();
        (next != id).then(|| [id, next].map(|id| Arc::clone(&kernel.threads[id].turn)))
    });
    if let Some([own, next]) = switch {
        give_turn(&next);
        wait_for_turn(&own);
    }
    kernel::with(|kernel| kernel.threads[kernel.running].was_woken)
}

pub(crate) fn sleep(duration: Duration) {
    block(Wait::Time, Some(crate::now().saturating_add(duration)));
}

pub(crate) fn wait_for_turn(turn: &AtomicU32) {
    take_turn(turn);
    // Join the exiting thread. Otherwise it would free its stack and heap at an unknown time, and
    // later addresses would vary.
    if let Some(thread) = kernel::with(|kernel| kernel.exiting.take()) {
        join_real(thread);
    }
}

/// Ends the running thread, whose real handle is `real`.
pub(crate) fn exit(real: libc::pthread_t) {
    set_simulated(false);
    let next = kernel::with(|kernel| {
        let id = kernel.running;
        kernel.threads[id].has_exited = true;
        kernel.exiting = Some(real);
        kernel.wake(Wait::Exit(id), usize::MAX);
        let next = kernel.next_thread();
        Arc::clone(&kernel.threads[next].turn)
    });
    give_turn(&next);
}

impl Kernel {
    pub(crate) fn add_thread(&mut self, process: Process) -> ThreadId {
        self.threads.push(Thread {
            process,
            rng: SmallRng::from_rng(&mut self.rng),
            turn: Arc::default(),
            has_exited: false,
            wait: None,
            timeout: None,
            was_woken: false,
        });
        self.threads.len() - 1
    }

    /// Gives a thread its turn a little after `time`. The delays decide the order of threads.
    pub(crate) fn run_after(&mut self, time: Duration, id: ThreadId) -> EventId {
        let longest = if self.rng.random_ratio(1, LATE_ONE_IN) {
            LATE_MAX
        } else {
            DELAY_MAX
        };
        let delay = Duration::new(0, self.rng.random_range(1..=longest.subsec_nanos()));
        self.schedule(time.max(self.now).saturating_add(delay), Event::Run(id))
    }

    /// Wakes up to `count` threads, and returns how many.
    pub(crate) fn wake(&mut self, wait: Wait, count: usize) -> usize {
        let mut woken = 0;
        while woken < count
            && let Some(&id) = self.waiters.get(&wait).and_then(|queue| queue.front())
        {
            self.end_wait(id);
            self.threads[id].was_woken = true;
            self.run_after(self.now, id);
            woken += 1;
        }
        woken
    }

    pub(crate) fn end_wait(&mut self, id: ThreadId) {
        if let Some(timeout) = self.threads[id].timeout.take() {
            self.events.remove(&timeout);
        }
        if let Some(wait) = self.threads[id].wait.take()
            && let Some(queue) = self.waiters.get_mut(&wait)
        {
            queue.retain(|&waiter| waiter != id);
            if queue.is_empty() {
                self.waiters.remove(&wait);
            }
        }
    }

    /// Advances time until a thread can run.
    fn next_thread(&mut self) -> ThreadId {
        while let Some(((at, _), event)) = self.events.pop_first() {
            self.now = at;
            match event {
                Event::Arrival(fd) => self.deliver(fd),
                Event::Run(id) => {
                    self.end_wait(id);
                    let process = &mut self.processes[self.threads[id].process.0];
                    match (process.exit_code, &mut process.paused) {
                        (Some(_), _) => {}
                        (None, Some(runnable)) => runnable.push(id),
                        (None, None) => {
                            self.running = id;
                            self.record("runs thread", id as u64, &[]);
                            return id;
                        }
                    }
                }
            }
        }
        panic!(
            "deadlock at {:?}: all threads wait without a timeout",
            self.now
        )
    }
}
