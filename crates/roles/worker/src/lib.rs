//! Builds indexes and merges segments; every job ends in one manifest commit.
//!
//! Jobs are idempotent. One that runs twice, or dies half-way, leaves objects that no manifest
//! lists, and garbage collection deletes them.
//!
//! | module        | what it knows                     |
//! |---------------|-----------------------------------|
//! | [`service`]   | the calls of the coordinator      |
//! | `merges`      | merging segments                  |
//! | `delete_logs` | folding delete logs into segments |
//! | `memory`      | the memory that jobs need         |
//! | `progress`    | how far a long build is           |
//! | `options`     | the settings                      |

mod delete_logs;
mod kinds;
mod memory;
mod merges;
mod options;
mod progress;
mod service;

pub use options::Options;
pub use service::{Components, WorkerService};
