//! The connections of a process, with or without TLS. Certificates are reloaded when their files
//! change.
//!
//! | module           | responsibility                                                     |
//! |------------------|--------------------------------------------------------------------|
//! | [`options`]      | settings: [`Options`] for clients, [`PeerOptions`] between nodes   |
//! | [`certificates`] | [`Certificates`]: what the files say, and what follows from it     |
//! | [`listener`]     | [`Listener`]: a port that accepts connections                      |
//! | `serve`          | the HTTP server behind a port                                      |
//! | [`connector`]    | [`Connector`]: connections to other processes of the cluster       |
//! | [`dialer`]       | [`Dialer`]: attempts to connect that outlive their callers         |
//! | [`connection`]   | [`Connection`]: the bytes of one connection                        |
//! | [`status`]       | short requests of an operator to the HTTP port of a process        |
//! | [`authority`]    | issues certificates                                                |
//! | [`dev`]          | a set of certificates for trying things out                        |

pub mod authority;
pub mod certificates;
pub mod connection;
pub mod connector;
pub mod dev;
pub mod dialer;
pub mod listener;
mod opening;
pub mod options;
mod serve;
pub mod status;

#[cfg(test)]
mod tests;

pub use certificates::{CertificateError, Certificates, install_provider};
pub use connection::Connection;
pub use connector::Connector;
pub use dialer::Dialer;
pub use listener::{Acceptor, Listener};
pub use options::{Mode, Options, PeerMode, PeerOptions};
pub use serve::Handler;
