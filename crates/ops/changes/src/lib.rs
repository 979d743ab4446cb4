//! The change stream of a collection, for other systems.
//!
//! The stream is built from data that is stored anyway: the records of the collection's channels,
//! from the log or the archive, and the history of its definitions. The reader keeps the cursor, so
//! the server stores nothing for it and never delays trimming a log.
//!
//! | module    | responsibility                                           |
//! |-----------|----------------------------------------------------------|
//! | `service` | the gRPC call: privileges, where to begin, waiting       |
//! | `cursor`  | how far a reader is, as text                             |
//! | `merge`   | puts the channels and the definitions into one order     |
//! | `log`     | the records of one channel after a position              |
//! | `events`  | the changes that a record or a definition stands for     |
//! | `updates` | the whole rows that updates have left                    |

mod cursor;
mod events;
mod log;
mod merge;
mod service;
mod updates;

pub use service::ChangeStream;
