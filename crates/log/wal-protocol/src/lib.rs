//! The protocol of the quorum log: one writer per channel, three log-nodes, two durable copies
//! before an acknowledgement. Everything here is a value or a state machine, without a clock,
//! network or disk. A state machine receives an event and the time since some fixed moment, and
//! returns what to do.
//!
//! | module           | what it contains                                                    |
//! |------------------|---------------------------------------------------------------------|
//! | [`entry`]        | one entry of the log and its end-to-end checksum                    |
//! | [`copies`]       | which log-nodes hold the copies of a segment                        |
//! | [`record`]       | what a log-node writes to its journal                               |
//! | [`image`]        | the state that a log-node has after reading its journal             |
//! | [`messages`]     | requests to log-nodes, and their answers                            |
//! | [`meta`]         | what the metadata store holds, and the transactions that change it  |
//! | [`node`]         | the log-node                                                        |
//! | [`writer`]       | the one writer of a log                                             |
//! | [`recover`]      | how a log gets its next writer                                      |
//! | [`reader`]       | how a log is read and followed                                      |
//! | [`detect`]       | when a writer counts as dead                                        |
//! | [`place`]        | which nodes hold a new segment                                      |
//! | [`maintenance`]  | maintenance of sealed segments: uploads, new copies, clean-up       |
//! | [`segment_list`] | the list in object storage that replaces the keys of old segments   |
//! | [`bootstrap`]      | the metadata of a log, bootstrapped from what is left of it           |
//! | [`gap`]          | positions at which there is no entry and never will be              |
//! | [`invariants`]   | what must hold at every moment                                      |
//! | [`rules`]        | the rules that are never relaxed, and how the simulator breaks them |

pub mod bootstrap;
mod codec;
pub mod copies;
pub mod detect;
pub mod entry;
pub mod gap;
pub mod image;
pub mod invariants;
pub mod maintenance;
pub mod messages;
pub mod meta;
pub mod node;
pub mod place;
pub mod reader;
pub mod record;
pub mod recover;
pub mod rules;
pub mod segment_list;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod writer;

pub use copies::{Copies, CopyHolder, StorageId, Zone};
pub use entry::{Entry, LegacyFields};
pub use image::{LogImage, NodeImage, SegmentImage};
pub use record::{NodeRecord, SegmentOpen};
