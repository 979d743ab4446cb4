//! A machine: an address, a clock, a disk and processes.

use std::{
    collections::BTreeMap,
    ffi::{CStr, CString},
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    Disk, Process,
    disk::ROOT,
    kernel::{self, Kernel},
};

/// The Unix time at which each run begins.
const EPOCH: Duration = Duration::from_secs(1_900_000_000);
/// The address of the first machine, from the range that is reserved for tests of networks.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

/// A simulated machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Machine(pub(crate) usize);

#[derive(Default)]
pub(crate) struct MachineState {
    pub(crate) name: String,
    pub(crate) disk: Disk,
    pub(crate) cores: usize,
    pub(crate) booted: Duration,
    /// The machine's environment variables. The values are leaked, because callers of `getenv` may
    /// keep them.
    pub(crate) environment: BTreeMap<Vec<u8>, &'static CStr>,
    clock: ClockError,
}

#[derive(Default)]
struct ClockError {
    offset_millis: i64,
    drift_ppm: i32,
    since: Duration,
}

impl Machine {
    /// Adds a machine with one core. Its name resolves to its address.
    ///
    /// # Panics
    /// If the name is taken.
    pub fn new(name: &str) -> Self {
        let machine = kernel::with(|kernel| {
            kernel.machines.push(MachineState {
                name: name.to_owned(),
                cores: 1,
                ..MachineState::default()
            });
            Self(kernel.machines.len() - 1)
        });
        fs::create_dir(machine.dir()).unwrap_or_else(|e| panic!("the folder of {name}: {e}"));
        machine
    }

    /// The machine's name.
    pub fn name(self) -> String {
        self.with(|state| state.name.clone())
    }

    /// The address at which other machines reach this one.
    pub fn ip(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + self.0 as u32)
    }

    /// The folder that serves as the machine's disk. The path is the same in each run.
    pub fn dir(self) -> PathBuf {
        Path::new(ROOT).join(self.name())
    }

    /// Starts a process. When `main` returns its exit code, its other threads end too.
    pub fn spawn(self, name: &str, main: impl FnOnce() -> i32 + Send + 'static) -> Process {
        Process::spawn(self, name, Box::new(main))
    }

    /// Sets a variable for `env::var`. `env::vars` does not list it.
    ///
    /// # Panics
    /// If the value has a zero byte.
    pub fn set_env(self, key: &str, value: &str) {
        let value = Box::leak(
            CString::new(value)
                .expect("no zero byte")
                .into_boxed_c_str(),
        );
        self.with(|state| state.environment.insert(key.into(), value));
    }

    /// Sets the number of cores that the machine's processes see when they size their pools.
    pub fn set_cores(self, cores: usize) {
        self.with(|state| state.cores = cores);
    }

    /// Steps the wall clock to this offset from the true time, from which it then drifts. The
    /// monotonic clock stays right.
    pub fn set_clock(self, offset_millis: i64, drift_ppm: i32) {
        let since = crate::now();
        self.with(|state| {
            state.clock = ClockError {
                offset_millis,
                drift_ppm,
                since,
            };
        });
    }

    /// Sets the condition of the machine's disk, such as full, failing or slow.
    pub fn set_disk(self, disk: Disk) {
        self.with(|state| state.disk = disk);
    }

    /// Simulates a power loss: kills the machine's processes without telling their peers, and
    /// undoes some or all unsynced writes in its folder. The machine is up again at once.
    ///
    /// # Panics
    /// If the real files can't be changed.
    pub fn lose_power(self) {
        let dir = self.dir();
        let processes: Vec<_> = kernel::with(|kernel| {
            kernel.forget_connections(self);
            kernel
                .lose_unsynced_writes(&dir)
                .expect("the machine's files");
            kernel.machines[self.0].booted = kernel.now;
            let is_here = |&id: &usize| kernel.processes[id].machine == self;
            (0..kernel.processes.len()).filter(is_here).collect()
        });
        processes.into_iter().map(Process).for_each(Process::kill);
    }

    fn with<T>(self, work: impl FnOnce(&mut MachineState) -> T) -> T {
        kernel::with(|kernel| work(&mut kernel.machines[self.0]))
    }
}

impl Kernel {
    /// The Unix time by the clock of the running thread's machine.
    pub(crate) fn wall_clock(&self) -> Duration {
        let clock = &self.machine_state().clock;
        let elapsed = (self.now - clock.since).as_nanos() as i128;
        let drift = elapsed * i128::from(clock.drift_ppm) / 1_000_000;
        let error = i128::from(clock.offset_millis) * 1_000_000 + drift;
        Duration::from_nanos((EPOCH + self.now).as_nanos().saturating_add_signed(error) as u64)
    }

    /// The machine that the running thread reaches at this address.
    pub(crate) fn machine_at(&self, ip: Ipv4Addr) -> Option<Machine> {
        if ip.is_loopback() || ip.is_unspecified() {
            return Some(self.machine());
        }
        let index = ip.to_bits().checked_sub(FIRST_ADDRESS.to_bits())? as usize;
        (index < self.machines.len()).then_some(Machine(index))
    }

    /// The text of a file below `/proc` or `/sys`. Those that describe the real machine are missing.
    pub(crate) fn system_file(&self, path: &[u8]) -> Option<String> {
        let MachineState { name, booted, .. } = self.machine_state();
        match path {
            b"/proc/sys/kernel/random/boot_id" => Some(format!("{name}-{}\n", booted.as_nanos())),
            b"/proc/uptime" => Some(format!("{:.2} 0\n", (self.now - *booted).as_secs_f64())),
            _ => None,
        }
    }
}
