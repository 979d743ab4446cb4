//! The traits of `holdfast-node-api` between processes, over gRPC: client and server.
//!
//! A process offers its services with [`routing`], and reaches those of others with [`RemoteNodes`].
//! Callers of the traits can't tell whether a service is in the same process: arguments, results
//! and failures arrive unchanged.
//!
//! | module          | responsibility                                                    |
//! |-----------------|-------------------------------------------------------------------|
//! | [`remote`]      | the client                                                        |
//! | [`services`]    | the server                                                        |
//! | `dispatch`      | passes each request on to the method of its call                  |
//! | `clock`         | client and server of the call that compares clocks                |
//! | `codec`         | domain types as protobuf messages                                 |
//! | `handshake`     | protocol version, cluster and caller                              |
//! | `catalog_sync`  | keeps the catalogs of caller and called node in step              |
//! | `failure`       | failures as gRPC statuses                                         |
//! | `connection`    | a connection that knows whether a call was sent                   |
//! | `keepalive`     | notices that the node of a connection has gone silent             |
//! | `large_calls`   | calls that take long to encode and decode                         |
//! | `limits`        | settings that client and server share                             |
//! | `testing`       | a list of all decoders, for fuzzing (feature `testing`)           |

pub mod remote;
pub mod services;

mod clock;
mod dispatch;

mod catalog_sync;
mod codec;
mod connection;
mod failure;
mod handshake;
mod keepalive;
mod large_calls;
mod limits;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use clock::ProbeTarget;
pub use failure::{from_status, to_status};
pub use handshake::PROTOCOL;
pub use remote::RemoteNodes;
pub use services::{Services, routes, server};
