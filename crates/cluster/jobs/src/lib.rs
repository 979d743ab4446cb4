//! Runs the jobs in the metadata store, in the process that has the active coordinator.
//!
//! | module   | what it knows                                                          |
//! |----------|------------------------------------------------------------------------|
//! | `runner` | which jobs run, and when those that have ended are forgotten           |
//! | `claim`  | one job in one process: who may save it, how it is retried, how it ends |
//! | `slot`   | a job's place among those that run at once                             |
//! | `stranded` | which jobs fail when another site becomes the primary                |
//!
//! **Invariant:** only the process that claimed a job last can save or end it. An [`Executor`] may
//! be stopped anywhere, so it saves what a later attempt must know before any step that can't be
//! repeated.

mod claim;
mod runner;
mod slot;
mod stranded;
#[cfg(test)]
mod tests;

pub use claim::{Claim, is_temporary, logged};
pub use runner::{Executor, run};
pub use stranded::fail_stranded;
