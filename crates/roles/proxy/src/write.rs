//! Insert, upsert, update, delete.
//!
//! | module       | what it knows                                                     |
//! |--------------|-------------------------------------------------------------------|
//! | `insert`     | new rows                                                          |
//! | `given_keys` | keeps generated keys away from those that rows bring              |
//! | `partition_keys` | keeps an insert from replacing a row of another partition key |
//! | `upsert`     | rows that replace those with the same keys                        |
//! | `partial`    | an upsert of some fields: read, merge, write, retry on a conflict |
//! | `update`     | changes the rows that have some keys or pass a filter             |
//! | `stored_rows` | reads the rows that a partial upsert or an update changes        |
//! | `delete`     | rows by key or filter                                             |
//! | `drop_namespace` | all rows of a namespace                                       |
//! | `functions`  | fills the fields that BM25 functions compute                      |
//! | `embedding`  | vectors of texts, from a model server                             |
//! | `missing_vectors` | embeds the texts of whole rows that lack their vectors       |
//! | `request`    | checks that the calls share                                       |
//! | `visibility` | refuses writes that would hide rows                               |
//! | `rows`       | the columns of a request, and whole rows of them                  |
//! | `row_namespaces` | the namespace of each row, and its stored key                 |
//! | `row_router` | the shard and partition of each row                               |
//! | `send`       | sends a write to the owners of its channels                       |
//! | `idempotency` | makes a request with an idempotency key count once               |
//! | `fingerprint` | tells a repeated request from another one with the same key      |
//! | `merge`      | merges the given fields into stored rows                          |
//! | `arrays`     | adds elements to arrays, and removes them                         |
//! | `increments` | adds to numbers                                                   |
//! | `dynamic_keys` | sets, changes and removes dynamic keys                          |

mod arrays;
mod condition;
pub(crate) mod delete;
pub(crate) mod drop_namespace;
mod dynamic_keys;
pub(crate) mod embedding;
mod fingerprint;
pub(crate) mod functions;
mod given_keys;
pub(crate) mod idempotency;
mod increments;
pub(crate) mod insert;
mod merge;
pub(crate) mod missing_vectors;
mod partial;
mod partition_keys;
pub(crate) mod request;
mod row_namespaces;
pub(crate) mod row_router;
pub(crate) mod rows;
pub(crate) mod send;
mod stored_rows;
pub(crate) mod update;
pub(crate) mod upsert;
mod visibility;

#[cfg(test)]
mod tests;
