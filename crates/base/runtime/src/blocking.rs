//! Long computations that can't be handed to the CPU pool, because they happen inside a library or
//! borrow from their task. Decoding a large message is one.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Encoding or decoding a larger message takes more than a millisecond.
pub const SHORT_MESSAGE_BYTES_MAX: usize = 2 << 20;

/// Runs `work` on this async thread. If `is_long` is set, another thread first takes over this
/// thread's other tasks and sockets, so that they do not wait.
pub fn run_in_place<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    let has_other_threads = || {
        Handle::try_current()
            .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
    };
    if is_long && has_other_threads() {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
