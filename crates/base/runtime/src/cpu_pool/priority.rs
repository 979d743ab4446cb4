//! The scheduling priority of threads.
//!
//! A thread may always lower its priority, but raising it again takes a privilege that servers do
//! not have. So a thread that was lowered stays lowered until it exits. A new thread starts with
//! the priority of the thread that creates it.

/// How much lower the priority of long work is, as a nice value.
///
/// With 10, such a thread gets a tenth of the time of a thread with normal priority if both need
/// the same core. That is little enough for short jobs to run at once. It is also enough for an
/// index to be finished on a machine that is always busy.
#[cfg(target_os = "linux")]
const LOWERED_BY: i32 = 10;

/// A thread whose priority can be lowered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thread {
    #[cfg(target_os = "linux")]
    id: rustix::process::Pid,
}

impl Thread {
    /// The calling thread.
    pub(super) fn current() -> Self {
        Self {
            #[cfg(target_os = "linux")]
            id: rustix::thread::gettid(),
        }
    }
}

/// The priority that the threads of a pool start with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Priority {
    #[cfg(target_os = "linux")]
    nice: i32,
}

impl Priority {
    /// The priority of the calling thread.
    pub(super) fn current() -> Self {
        Self {
            // This never fails for a thread of the same process.
            #[cfg(target_os = "linux")]
            nice: rustix::process::getpriority_process(None).unwrap_or(0),
        }
    }

    /// Lowers the priority of a thread of this process below this one. Does nothing on systems
    /// other than Linux, where priorities belong to processes: there, long work gets the same share
    /// of the cores as short work.
    pub(super) fn lower(self, thread: Thread) {
        #[cfg(target_os = "linux")]
        {
            // The kernel limits the value to the lowest priority.
            let lowered = self.nice + LOWERED_BY;
            if let Err(error) = rustix::process::setpriority_process(Some(thread.id), lowered) {
                tracing::debug!(%error, "the priority of a thread could not be lowered");
            }
        }
        #[cfg(not(target_os = "linux"))]
        let _ = thread;
    }
}
