//! Connections to the other sites of a server with several regions. Sites call each other at their
//! public ports, with TLS and a login like any client.
//!
//! | module    | responsibility                                     |
//! |-----------|----------------------------------------------------|
//! | `options` | the settings of `[region]`                         |
//! | `link`    | [`Link`]: connections, and failures that cross one |

mod link;
mod options;

pub use link::{Connection, Link, Login, failure_of, status_of};
pub use options::{Options, Synchronous};
