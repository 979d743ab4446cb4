//! Root keys, and the keyrings that a process has unwrapped with them.
//!
//! | module      | responsibility                                                     |
//! |-------------|--------------------------------------------------------------------|
//! | `options`   | settings                                                           |
//! | `root_keys` | key files, Vault and AWS KMS; tells a denial from an outage        |
//! | `wrapping`  | makes and opens keyrings                                           |
//! | `state`     | when a keyring is locked, without I/O                              |
//! | `tracker`   | a task for each keyring, which unwraps it again and again          |
//! | `service`   | answers the roles and the catalog                                  |
//! | `start`     | what a server and a bootstrap do first                             |
//!
//! **Invariant:** no error, log line or metric has a key, a token, or text from a key service.
//! **Invariant:** paths and addresses come from the settings only.

mod options;
mod root_keys;
mod service;
mod start;
mod state;
#[cfg(test)]
mod tests;
mod tracker;
mod wrapping;

pub use options::{KmsOptions, Options, VaultAuthMethod, VaultOptions};
pub use service::KeyService;
pub use start::{encrypt_new_server, locked_databases};
