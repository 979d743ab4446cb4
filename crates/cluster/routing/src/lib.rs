//! Routes calls between roles to the processes that can answer them.
//!
//! A proxy and a coordinator use the traits of `holdfast-node-api`, and do not know where anything
//! runs. The implementations here do. They ask the right members, turn to others when one has
//! failed or is no longer responsible, and merge several answers into one.
//!
//! | module          | what it knows                                               |
//! |-----------------|-------------------------------------------------------------|
//! | [`streams`]     | reads and writes: to the owners of channels                 |
//! | [`queries`]     | reads of flushed rows: divided among query-nodes            |
//! | [`coordinator`] | definitions and jobs: to the active coordinator             |
//! | [`election`]    | elects the active coordinator, and replaces a silent one    |
//! | [`workers`]     | index builds and merges: to the worker with the fewest jobs |
//! | `retry`         | how long, and how often, a failed call is retried           |

pub mod coordinator;
pub mod election;
pub mod queries;
mod retry;
pub mod streams;
#[cfg(test)]
mod testing;
pub mod workers;

pub use coordinator::{CoordinatorRouter, LocalCoordinator};
pub use queries::QueryRouter;
pub use retry::RetryTimeout;
pub use streams::{ReplicaRouter, StreamRouter};
pub use workers::WorkerRouter;
