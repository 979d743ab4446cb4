//! The roles together in one process. All modules share a binary, because each would link every role.

mod backups;
mod coordinator;
mod memory;
mod metadata;
mod nodes;
mod query_nodes;
mod random;
mod restarts;
mod take_over;
mod window;
