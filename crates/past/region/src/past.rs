//! Keeps the recovery window and the snapshots whole at a standby site.
//!
//! While it follows, a site writes its own history and archive. It asks its primary only for what it
//! has missed. The reasons are in `docs/internals/standby-history.md`.
//!
//! | module      | responsibility                                                   |
//! |-------------|------------------------------------------------------------------|
//! | `answers`   | what a primary tells about its past                              |
//! | `history`   | the changes that a site missed before it connected or was seeded |
//! | `snapshots` | the snapshots that a primary does not have                       |
//!
//! The files and older records follow in the background: see `follow::backfill`.

mod answers;
mod history;
mod snapshots;

pub(crate) use self::{history::install_history, snapshots::OwnSnapshots};
