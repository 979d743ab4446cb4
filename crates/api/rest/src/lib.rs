//! The REST API of Milvus (`/v2/vectordb/…`): JSON in, gRPC calls within the process, JSON out.
//!
//! This crate knows no collection and no node. Each request becomes one or more calls of the public
//! gRPC service, so both APIs have the same checks, limits and errors.
//!
//! | module                 | what it knows                                                      |
//! |------------------------|--------------------------------------------------------------------|
//! | [`service`]            | the API as one service: from an HTTP request to its answer         |
//! | [`routes`]             | all routes, each with its request, its answer and its function     |
//! | [`openapi`]            | their description for programs                                     |
//! | [`caller`]             | what the headers of a request say                                  |
//! | [`body`], [`memory`]   | reads a request as far as its size and the memory budget allow     |
//! | [`call`]               | a request that was read, and the gRPC calls made for it            |
//! | [`grpc`], [`calls`]    | the gRPC service, called within the process                        |
//! | [`refusal`], [`reply`] | answers                                                            |
//! | [`json`]               | the JSON of requests                                               |
//! | [`parser`], [`keys`]   | reads requests as Milvus does, and refuses keys that would be lost |
//! | [`entities`]           | rows: insert, upsert, delete, search, query                        |
//! | [`collections`]        | collections and their fields                                       |
//! | other modules          | one for each further kind of thing that routes are about           |

mod aliases;
mod analyzers;
mod body;
mod call;
mod caller;
mod calls;
mod collections;
mod databases;
mod entities;
mod grpc;
mod indexes;
mod jobs;
mod json;
mod keys;
mod memory;
mod namespaces;
mod openapi;
mod parser;
mod partitions;
mod privilege_groups;
mod refusal;
mod reply;
mod resource_groups;
mod roles;
mod routes;
mod service;
#[cfg(test)]
mod testing;
mod users;

use holdfast_proto::json::{scalar, vector};
pub use service::{Resources, Rest};
