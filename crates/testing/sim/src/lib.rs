//! Runs whole deployments of the shipping program under one seed, and checks what their clients see.
//! docs/internals/simulation.md explains how.
//!
//! | module                           | responsibility                                          |
//! |----------------------------------|---------------------------------------------------------|
//! | `layout`, `plan`                 | what a seed draws                                       |
//! | `world`, `site`, `node`, `stores`, `program` | machines, their processes, and commands     |
//! | `model_server`                   | a mock of two embedding models                          |
//! | `client`, [`rows`]               | calls, and what is in them                              |
//! | `operation`, `operations`        | the table of steps; those of applications, and faults   |
//! | `disasters`                      | the steps of operators: recovery and regions            |
//! | [`model`], `history`             | what may be seen, and what has happened                 |
//! | `outages`                        | which faults excuse a refusal                           |
//! | [`run`], `liveness`, `scenario`  | one run, its last checks, and scripts in place of plans |
//! | [`sweep`], [`coverage`]          | many runs, and what they have reached                   |
#![expect(
    clippy::missing_errors_doc,
    reason = "under faults nearly every step can fail, for any reason"
)]
#![expect(
    clippy::disallowed_methods,
    reason = "it is the host, and its clocks are simulated"
)]

#[macro_use]
mod client;
#[macro_use]
mod operation;
#[macro_use]
mod scenario;

pub mod coverage;
mod disasters;
mod history;
mod layout;
mod liveness;
pub mod model;
mod model_server;
mod node;
mod operations;
mod outages;
mod plan;
mod program;
pub mod rows;
pub mod run;
mod site;
mod stores;
pub mod sweep;
mod world;

pub use client::{CallError, Client, DENIED};
pub use disasters::Refutation;
pub use history::{History, Invariant, Record, Violation};
pub use holdfast_proto::milvus::common::ConsistencyLevel;
pub use holdfast_sim_os::now;
pub use layout::{Encryption, Layout, Settings, Shape};
pub use node::{Node, STANDALONE};
pub use operation::{Body, Context, Done, Kind, Operation};
pub use plan::{Plan, Step};
pub use scenario::Scenario;
pub use site::Site;
pub use stores::{Bucket, Etcd};
pub use world::{Output, ROOT_LOGIN, World};
