//! Ranks, groups, sorts and aggregates hits, without I/O.
//!
//! Each module reads its part of a request, says which fields it needs, and computes its result from
//! hits and those values. The proxy fetches them, reserves memory, and asks model servers.

#![expect(
    clippy::missing_errors_doc,
    reason = "an error is a refusal of the request, and its message names the parameter"
)]

pub mod aggregates;
pub mod buckets;
pub mod cells;
pub mod chain;
pub mod collapse;
pub mod decay;
pub mod groups;
pub mod model;
pub mod order_by;
pub mod params;
pub mod rank;
