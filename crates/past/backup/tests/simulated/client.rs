//! A client of a bucket that stalls or dies at a chosen call.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use async_trait::async_trait;
use holdfast_storage::testing::{Call, Fault, Rule};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What happens to a process at one of its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The process dies before the call has an effect.
    DiesBefore,
    /// The call takes effect, but the process dies before it gets the answer.
    DiesAfter,
    /// The call is under way until somebody lets it go on.
    Stalls,
}

/// The rule for the calls of one process.
#[derive(Debug, Default)]
pub(crate) struct Client {
    calls: AtomicUsize,
    fate: Mutex<Option<(usize, Fate)>>,
    is_dead: AtomicBool,
    stalls: Notify,
    goes_on: Notify,
}

impl Client {
    /// Schedules `fate` for the call that follows the next `calls` calls.
    pub(crate) fn set_fate(&self, calls: usize, fate: Fate) {
        *self.fate.lock() = Some((self.calls.load(SeqCst) + calls, fate));
    }

    /// Cancels the scheduled fault.
    pub(crate) fn spare(&self) {
        *self.fate.lock() = None;
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.is_dead.load(SeqCst)
    }

    /// Waits until a call stalls.
    pub(crate) async fn stalled(&self) {
        self.stalls.notified().await;
    }

    /// Resumes the stalled call.
    pub(crate) fn go_on(&self) {
        self.goes_on.notify_one();
    }
}

#[async_trait]
impl Rule for Client {
    async fn fault_of(&self, _: Call) -> Option<Fault> {
        if self.is_dead() {
            return Some(Fault::Unavailable);
        }
        let number = self.calls.fetch_add(1, SeqCst);
        let (_, fate) = self.fate.lock().filter(|(at, _)| *at == number)?;
        self.is_dead.store(fate != Fate::Stalls, SeqCst);
        match fate {
            Fate::DiesBefore => Some(Fault::Unavailable),
            Fate::DiesAfter => Some(Fault::AnswerLost),
            Fate::Stalls => {
                self.stalls.notify_one();
                self.goes_on.notified().await;
                None
            }
        }
    }
}
