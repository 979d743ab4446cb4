//! Administration of a running server or cluster. Functions return values and print nothing, so
//! that the command line, the HTTP endpoints and the public port can share them.
//!
//! | module           | responsibility                                                 |
//! |------------------|----------------------------------------------------------------|
//! | `api`            | [`Api`]: admits, records and answers the declared calls        |
//! | `tasks`, `jobs`, `schedules`, `api_keys`, `keys`, `models` | the calls of these names |
//! | `client`         | [`ClusterClient`]: connections to etcd and to the processes    |
//! | [`status`]       | the nodes, their work, and current problems                    |
//! | [`check`]        | the tier of resilience, and what the higher ones lack          |
//! | [`erasure`]      | erases deleted rows at once, and shows what deadlines cost     |
//! | `service`        | [`AdminService`]: the parts of a process that calls need       |
//! | [`nodes`]        | drains nodes and moves channels                                |
//! | [`channels`]     | adds channels                                                  |
//! | [`verdict`] | whether the data would survive the loss of this site |
//! | [`locations`]    | the locations that the server depends on, and so watches       |
//! | `root_keys` | who still needs each root key |
//! | [`wal`]          | inspects the quorum log, and removes log-nodes and their disks |
//! | [`export`]       | writes a collection to a file                                  |
//! | `upload`         | imports the files in a request                                 |
//! | [`rows`]         | searches, queries and deletes for the command line             |
//! | [`scrub`]        | verifies and repairs the stores of all sites                   |
//! | [`upgrade`]      | shows the format level, and raises it                          |
//! | [`report`]       | what one process reports about its own work                    |
//! | `row_counts`     | the live rows of one collection, or of all                     |
//! | [`requirements`] | whether one process can do its work                            |
//! | `process_status` | collects the reports of all processes                          |
//! | [`bundle`]       | the files of a bug report                                      |
//! | [`text`]         | tables and reports as text for people                          |
//! | [`http`]         | a client for the HTTP endpoints of a process                   |

mod api;
mod api_keys;
pub mod bundle;
pub mod channels;
pub mod check;
mod client;
pub mod erasure;
pub mod export;
pub mod http;
mod jobs;
mod keys;
pub mod locations;
mod models;
pub mod nodes;
mod process_status;
pub mod report;
pub mod requirements;
mod root_keys;
mod row_counts;
pub mod rows;
mod schedules;
pub mod scrub;
mod service;
pub mod status;
mod tasks;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text;
pub mod upgrade;
mod upload;
pub mod verdict;
pub mod wal;

pub use api::Api;
pub use client::ClusterClient;
pub use service::AdminService;
pub use upload::code_of as import_code_of;
