//! The commands that only call the public port of a server: their flags, their questions and their output.
//!
//! | module       | responsibility                                  |
//! |--------------|-------------------------------------------------|
//! | `connection` | the flags that select a server                  |
//! | [`local_login`] | the login of the server on this machine      |
//! | `confirm`    | asks before a command destroys something        |
//! | `answer`     | output as text or JSON                          |
//! | `advice`     | the commands that an output or an error names   |
//! | `progress`   | a line of progress on a terminal                |
//! | [`names`]    | suggests the nearest name for an unknown one    |
//! | [`rows`]     | searches, queries, deletes and drops            |
//! | [`update`]   | changes some fields of rows                     |
//! | [`catalog`]  | collections, databases and aliases              |
//! | [`models`]   | the embedding models of a collection            |
//! | [`access`]   | users, access roles and API keys                |
//! | [`region`]   | shows the sites, and changes their roles        |
//! | [`jobs`]     | lists, shows and cancels jobs                   |
//! | [`keys`]     | the keys of encrypted databases                 |
//! | [`upgrade`]  | shows the format level, or raises it            |

#![expect(
    clippy::missing_errors_doc,
    reason = "every error here is a message for the user, which the caller only prints"
)]

pub mod access;
mod advice;
mod answer;
pub mod catalog;
mod confirm;
mod connection;
pub mod jobs;
pub mod keys;
pub mod local_login;
pub mod models;
pub mod names;
mod progress;
pub mod region;
pub mod rows;
pub mod update;
pub mod upgrade;

pub use advice::Advice;
pub use answer::{Answer, cell, print};
pub use confirm::ConfirmFlags;
pub use connection::{CONNECTION, DEFAULT_SERVER, LoginFlags, RemoteFlags, split_collection};
pub use progress::ProgressLine;
