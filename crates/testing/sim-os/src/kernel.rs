//! The state of a run, and its queue of events.

use std::{
    collections::{BTreeMap, VecDeque},
    ffi::c_int,
    fs::File,
    hash::{DefaultHasher, Hash},
    io::Write,
    path::PathBuf,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    Machine, Process,
    descriptors::{Descriptors, Fd},
    disk::Files,
    machine::MachineState,
    network::Network,
    process::ProcessState,
    scheduler::{Thread, ThreadId, Wait, unsimulated},
};

/// The result of a system call. An error is a value of `errno`.
pub(crate) type SysResult<T> = Result<T, c_int>;
/// When an event is due, and a number that orders those of the same time.
pub(crate) type EventId = (Duration, u64);

pub(crate) enum Event {
    /// The thread was woken, or its wait has timed out.
    Run(ThreadId),
    /// A packet reaches this socket.
    Arrival(Fd),
}

pub(crate) struct Kernel {
    /// The time since the run began.
    pub(crate) now: Duration,
    pub(crate) rng: SmallRng,
    pub(crate) trace: DefaultHasher,
    trace_file: Option<File>,
    pub(crate) events: BTreeMap<EventId, Event>,
    scheduled: u64,
    pub(crate) threads: Vec<Thread>,
    pub(crate) running: ThreadId,
    pub(crate) waiters: BTreeMap<Wait, VecDeque<ThreadId>>,
    /// A thread that has ended in the simulation, and is about to end in reality.
    pub(crate) exiting: Option<libc::pthread_t>,
    pub(crate) machines: Vec<MachineState>,
    pub(crate) processes: Vec<ProcessState>,
    pub(crate) descriptors: Descriptors,
    pub(crate) network: Network,
    pub(crate) files: Files,
    /// The real folder that has the folders of the machines.
    pub(crate) root: PathBuf,
    pub(crate) echo_output: bool,
}

static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);

/// Creates the simulated kernel. Panics if it exists already.
pub(crate) fn boot(seed: u64, root: PathBuf, trace_file: Option<File>) {
    let mut kernel = KERNEL.lock().unwrap_or_else(PoisonError::into_inner);
    assert!(kernel.is_none(), "a process can run only one simulation");
    *kernel = Some(Kernel {
        now: Duration::ZERO,
        rng: SmallRng::seed_from_u64(seed),
        trace: DefaultHasher::new(),
        trace_file,
        events: BTreeMap::new(),
        scheduled: 0,
        threads: Vec::new(),
        running: 0,
        waiters: BTreeMap::new(),
        exiting: None,
        machines: Vec::new(),
        processes: Vec::new(),
        descriptors: Descriptors::default(),
        network: Network::default(),
        files: Files::default(),
        root,
        echo_output: false,
    });
}

/// Runs `work` with the simulated kernel. System calls that `work` makes are real.
pub(crate) fn with<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    unsimulated(|| {
        let mut kernel = KERNEL.lock().unwrap_or_else(PoisonError::into_inner);
        work(kernel.as_mut().expect("no simulation has begun"))
    })
}

impl Kernel {
    pub(crate) fn schedule(&mut self, at: Duration, event: Event) -> EventId {
        self.scheduled += 1;
        let id = (at.max(self.now), self.scheduled);
        self.events.insert(id, event);
        id
    }

    /// Adds something that has happened to the trace's hash, with its time.
    pub(crate) fn record(&mut self, what: &str, number: u64, bytes: &[u8]) {
        (self.now, what, number, bytes).hash(&mut self.trace);
        if let Some(mut file) = self.trace_file.as_ref() {
            let now = self.now;
            let process = &self.processes[self.process().0].name;
            let line = format!(
                "{now:?} {process} {what} {number} {}\n",
                bytes.escape_ascii()
            );
            file.write_all(line.as_bytes()).expect("the trace's file");
        }
    }

    /// Returns a random duration within 25% of `mean`.
    pub(crate) fn about(&mut self, mean: Duration) -> Duration {
        mean * self.rng.random_range(750..=1250) / 1000
    }

    /// The process of the running thread.
    pub(crate) fn process(&self) -> Process {
        self.threads[self.running].process
    }

    /// The machine of the running thread.
    pub(crate) fn machine(&self) -> Machine {
        self.processes[self.process().0].machine
    }

    pub(crate) fn machine_state(&self) -> &MachineState {
        &self.machines[self.machine().0]
    }
}
