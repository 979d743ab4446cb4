//! A model of the quorum log: one writer, three log-nodes, racing recoverers, one compare-and-set
//! register.
//!
//! The model explores **every** order of steps, messages, crashes and faults of a small system, and
//! checks the promises of the log in each state. It contains no product code: it is the
//! specification that the crate `wal-protocol` follows, with the same words.
//! `docs/internals/quorum-log-model.md` says what it leaves out, and why that is sound.
//!
//! | module         | responsibility                                                       |
//! |----------------|----------------------------------------------------------------------|
//! | [`state`]      | the state: head, segments, nodes, writers, what the outside has seen |
//! | [`rules`]      | the rules of the protocol, each of which can be broken               |
//! | [`scope`]      | how large a system is explored, and with which faults                |
//! | [`action`]     | the steps, and their descriptions                                    |
//! | [`node`]       | how a log-node handles Append, Seal, Repair and Finish               |
//! | [`writer`]     | the writer: append, commit, roll                                     |
//! | [`recoverer`]  | the recoverer: claim, Seal, decide, Repair, Finish                   |
//! | [`fault`]      | lost nodes, wiped and restored disks, unreadable records             |
//! | [`properties`] | what must hold, and what must be observed at least once              |
//! | [`model`]      | the transition system that is explored                               |
//! | [`check`]      | one run: states, time, result, readable counterexamples              |
//! | [`catalog`]    | the scopes and the broken variants that are explored                 |

pub mod action;
pub mod catalog;
pub mod check;
pub mod fault;
pub mod model;
pub mod node;
pub mod properties;
pub mod recoverer;
pub mod rules;
pub mod scope;
pub mod state;
pub mod writer;
