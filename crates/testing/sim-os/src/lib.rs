//! A simulated operating system: threads, time, network and disks under one seed.
//!
//! A program that links this crate gets its versions of some functions of the C library. Outside
//! [`run`] they call the originals. Inside, threads run one at a time in an order that the seed
//! decides, and time jumps ahead when all of them wait. So ordinary code, with its runtimes, pools
//! and libraries, is repeatable without knowing that it is simulated.
//!
//! A thread gives way only where it blocks, and computing takes no simulated time. Memory is
//! shared: all simulated processes see the same statics.
//!
//! | module | responsibility |
//! |---|---|
//! | `simulation` | begins and ends a run |
//! | `machine`, `process` | what a test starts, and breaks |
//! | `kernel` | the state of a run, and its queue of events |
//! | `scheduler` | which thread runs |
//! | `descriptors`, `network` | epoll, and TCP between machines |
//! | `disk` | dates of files, failures, and what a power loss undoes |
//! | `calls` | the functions of the C library: all `unsafe` code |
#![cfg(all(target_os = "linux", target_env = "gnu"))]

#[expect(unsafe_code, reason = "it implements functions of the C library")]
mod calls;
mod descriptors;
mod disk;
mod kernel;
mod machine;
mod network;
mod process;
mod scheduler;
mod simulation;

pub use calls::setup::disable_address_randomization;
pub use disk::{Disk, create_durably, used_bytes};
pub use machine::Machine;
pub use network::{Link, connection_attempts, reset_connections, set_blocked, set_link};
pub use process::Process;
pub use scheduler::unsimulated;
pub use simulation::{echo_output, now, panics, record, run, trace_hash};
