//! The commands, as sequences of steps. A command that was interrupted continues when it is run again.

pub(crate) mod fetch;
pub(crate) mod init;
pub(crate) mod membership;
pub(crate) mod recover;
pub(crate) mod renew;
