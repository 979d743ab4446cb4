//! What any server process needs, whatever it serves.
//!
//! | module            | what it knows                                                        |
//! |-------------------|----------------------------------------------------------------------|
//! | [`clock`]         | time as an input: [`Clock`], [`SystemClock`], [`ManualClock`]        |
//! | [`steady_clock`]  | the time of a server, which does not jump with the machine's clock   |
//! | [`hlc`]           | the hybrid logical clock, which makes timestamps and never goes back |
//! | [`cpu_pool`]      | the threads that compute, apart from the async threads               |
//! | [`blocking`]      | long computations on an async thread                                 |
//! | [`memory`]        | one budget for all memory that grows with data, with back-pressure   |
//! | [`key_turns`]     | orders the writes that have keys in common                           |
//! | [`shutdown`]      | one signal to stop, and the tasks that must end before the process   |
//! | [`backoff`]       | the pauses between retries                                           |
//! | [`reloadable`]    | settings that can change while the process runs                      |
//! | [`secret`]        | texts of settings that must never be shown                            |
//! | [`recent_warnings`] | the latest warnings, for bug reports |
//! | [`telemetry`]     | logs on standard error, as text or JSON                              |
//! | [`escape`]        | text from outside, in a log line or on a terminal                    |
//! | [`traces`]        | the export of spans to a collector                                   |
//! | [`trace_context`] | which trace a call belongs to, in its headers                        |

pub mod backoff;
pub mod blocking;
pub mod clock;
pub mod cpu_pool;
pub mod escape;
pub mod hlc;
pub mod key_turns;
pub mod memory;
pub mod recent_warnings;
pub mod reloadable;
pub mod secret;
pub mod shutdown;
pub mod steady_clock;
pub mod telemetry;
pub mod trace_context;
pub mod traces;

pub use backoff::Backoff;
pub use clock::{Clock, ManualClock, SystemClock};
pub use cpu_pool::{Cancelled, CpuPool, PoolError};
pub use hlc::Hlc;
pub use memory::{Loan, MemoryBudget, MemoryKind, OverBudget, Reservation};
pub use reloadable::Reloadable;
pub use secret::Secret;
pub use shutdown::Shutdown;
pub use steady_clock::SteadyClock;
pub use telemetry::{LogFormat, TelemetryError};
