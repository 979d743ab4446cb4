//! A process: threads and descriptors that end together.

use std::{
    future::poll_fn,
    io::{self, Write},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    task::{Poll, Waker},
    thread,
};

use crate::{
    Machine,
    descriptors::Fd,
    kernel::{self, Kernel},
    scheduler::ThreadId,
};

/// The stack size of a main thread. Futures are large in debug builds.
pub(crate) const STACK_BYTES: usize = 32 << 20;
/// The exit codes that a shell reports after `kill -9`, and after a panic.
const KILLED: i32 = 128 + libc::SIGKILL;
const PANICKED: i32 = 101;

/// A simulated process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Process(pub(crate) usize);

pub(crate) struct ProcessState {
    pub(crate) name: String,
    pub(crate) machine: Machine,
    pub(crate) exit_code: Option<i32>,
    /// While the process is paused, the threads that are ready to run. Otherwise `None`.
    pub(crate) paused: Option<Vec<ThreadId>>,
    is_terminated: bool,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    /// Tasks that wait for the process to exit or to receive SIGTERM.
    wakers: Vec<Waker>,
}

impl Process {
    pub(crate) const DRIVER: Self = Self(0);

    pub(crate) fn spawn(
        machine: Machine,
        name: &str,
        main: Box<dyn FnOnce() -> i32 + Send>,
    ) -> Self {
        let process = kernel::with(|kernel| kernel.add_process(machine, name));
        let run = move || {
            let code = catch_unwind(AssertUnwindSafe(main)).unwrap_or(PANICKED);
            // All processes share the buffer. Writing to the simulation can't fail.
            drop(io::stdout().flush());
            process.end(code);
        };
        let builder = thread::Builder::new().name(name.to_owned());
        builder
            .stack_size(STACK_BYTES)
            .spawn(run)
            .expect("a thread");
        kernel::with(|kernel| kernel.threads.last_mut().expect("the new thread").process = process);
        process
    }

    /// The process of the calling thread.
    pub fn current() -> Self {
        kernel::with(|kernel| kernel.process())
    }

    /// The machine that the process runs on.
    pub fn machine(self) -> Machine {
        self.with(|state| state.machine)
    }

    /// Ends the process as `kill -9` does: no destructor runs. Its memory is not freed.
    pub fn kill(self) {
        self.end(KILLED);
    }

    /// Sends the process SIGTERM, which completes [`Process::terminated`].
    pub fn terminate(self) {
        self.with(|state| state.is_terminated = true);
        self.notify();
    }

    /// Waits until the process has received SIGTERM.
    pub async fn terminated(self) {
        self.until(|state| state.is_terminated.then_some(())).await;
    }

    /// Stops the process's threads, as SIGSTOP does. Its sockets go on receiving.
    pub fn pause(self) {
        self.with(|state| _ = state.paused.get_or_insert_default());
    }

    /// Lets the threads of a paused process continue.
    pub fn resume(self) {
        kernel::with(|kernel| {
            for thread in kernel.processes[self.0].paused.take().unwrap_or_default() {
                kernel.run_after(kernel.now, thread);
            }
        });
    }

    /// The exit code, if the process has ended.
    pub fn exit_code(self) -> Option<i32> {
        self.with(|state| state.exit_code)
    }

    /// Waits for the process to end, and returns its exit code.
    pub async fn wait(self) -> i32 {
        self.until(|state| state.exit_code).await
    }

    /// What the process has written to standard output.
    pub fn stdout(self) -> String {
        self.with(|state| String::from_utf8_lossy(&state.stdout).into_owned())
    }

    /// What the process has written to standard error.
    pub fn stderr(self) -> String {
        self.with(|state| String::from_utf8_lossy(&state.stderr).into_owned())
    }

    /// Ends the other threads of the calling process and closes its descriptors, as `exec` does.
    pub fn exec() {
        kernel::with(|kernel| {
            let process = kernel.process();
            let replaced = kernel.add_process(kernel.machine(), "replaced");
            kernel.processes[replaced.0].exit_code = Some(KILLED);
            kernel.release(process);
            for (id, thread) in kernel.threads.iter_mut().enumerate() {
                if thread.process == process && id != kernel.running {
                    thread.process = replaced;
                }
            }
        });
    }

    fn end(self, code: i32) {
        kernel::with(|kernel| {
            kernel.processes[self.0].exit_code.get_or_insert(code);
            kernel.release(self);
        });
        self.notify();
    }

    /// Wakes the tasks that wait for this process. Wakers make system calls, so they are called
    /// outside the kernel.
    fn notify(self) {
        let wakers = self.with(|state| mem::take(&mut state.wakers));
        wakers.into_iter().for_each(Waker::wake);
    }

    async fn until<T>(self, reached: fn(&ProcessState) -> Option<T>) -> T {
        poll_fn(|context| {
            self.with(|state| {
                if let Some(value) = reached(state) {
                    return Poll::Ready(value);
                }
                if !state.wakers.iter().any(|it| it.will_wake(context.waker())) {
                    state.wakers.push(context.waker().clone());
                }
                Poll::Pending
            })
        })
        .await
    }

    fn with<T>(self, work: impl FnOnce(&mut ProcessState) -> T) -> T {
        kernel::with(|kernel| work(&mut kernel.processes[self.0]))
    }
}

impl Kernel {
    pub(crate) fn add_process(&mut self, machine: Machine, name: &str) -> Process {
        self.processes.push(ProcessState {
            name: name.to_owned(),
            machine,
            exit_code: None,
            paused: None,
            is_terminated: false,
            stdout: Vec::new(),
            stderr: Vec::new(),
            wakers: Vec::new(),
        });
        Process(self.processes.len() - 1)
    }

    /// Closes the sockets and files of a process, and leaves its threads blocked for ever.
    fn release(&mut self, process: Process) {
        for id in 0..self.threads.len() {
            if self.threads[id].process == process {
                self.end_wait(id);
            }
        }
        self.close_sockets(process);
        self.files.close_all(process);
    }

    /// Keeps output of the running process. Returns the lines that it completes, if they are echoed.
    pub(crate) fn capture(&mut self, fd: Fd, bytes: &[u8]) -> Option<String> {
        let process = self.process();
        let state = &mut self.processes[process.0];
        let output = match fd {
            libc::STDOUT_FILENO => &mut state.stdout,
            _ => &mut state.stderr,
        };
        let complete = |all: &[u8]| all.iter().rposition(|&b| b == b'\n').map_or(0, |at| at + 1);
        let from = complete(output);
        output.extend_from_slice(bytes);
        self.echo_output.then(|| {
            let seconds = self.now.as_secs_f64();
            let name = &state.name;
            let text = String::from_utf8_lossy(&output[from..complete(output)]);
            let lines = text.lines();
            lines
                .map(|line| format!("{seconds:9.4} {name}: {line}\n"))
                .collect()
        })
    }
}
