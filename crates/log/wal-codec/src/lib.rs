//! Converts between the protobuf messages of log-nodes and [`holdfast_wal_protocol::messages`].
//!
//! | module    | responsibility                              |
//! |-----------|---------------------------------------------|
//! | `fields`  | what both kinds of message contain          |
//! | `request` | requests of writers, recoveries and readers |
//! | `reply`   | replies of log-nodes                        |

mod fields;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub use fields::Malformed;
pub use reply::{inspected_from_wire, inspected_to_wire, reply_from_wire, reply_to_wire};
pub use request::{request_from_wire, request_to_wire};
