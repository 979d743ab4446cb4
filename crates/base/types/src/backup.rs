//! Values about backups and restores. Tasks and their reports are generated messages, in
//! `holdfast_proto::backup`.

use std::{fmt, str::FromStr, time::Duration};

use crate::Timestamp;

/// Identifies an event in a collection's history that can be undone: either the large or the small
/// deletes of a period, or its updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteId {
    /// The timestamp of the event's first log record.
    pub first: Timestamp,
    /// The timestamp of the event's last log record.
    pub last: Timestamp,
    /// Whether the event consists of the period's large requests, rather than its small ones. `None`
    /// if it consists of both.
    pub is_large: Option<bool>,
    /// Whether the event consists of updates, rather than deletes.
    pub is_update: bool,
}

impl fmt::Display for DeleteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = match self.is_large {
            Some(true) => 'L',
            Some(false) => 'S',
            None => 'X',
        };
        write!(
            f,
            "{:x}{size}{:x}{}",
            self.first.0,
            self.last.0 - self.first.0,
            if self.is_update { "U" } else { "" }
        )
    }
}

impl FromStr for DeleteId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once(['L', 'S', 'X']).and_then(|(first, span)| {
            let is_update = span.ends_with('U');
            let span = span.strip_suffix('U').unwrap_or(span);
            let first = u64::from_str_radix(first, 16).ok()?;
            let last = first.checked_add(u64::from_str_radix(span, 16).ok()?)?;
            Some(Self {
                first: Timestamp(first),
                last: Timestamp(last),
                is_large: (!text.contains('X')).then(|| text.contains('L')),
                is_update,
            })
        });
        parsed.ok_or("this is not the id of a delete or an update: `holdfast history COLLECTION` shows those")
    }
}

/// The progress of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupProgress {
    /// A human-readable name of the current phase.
    pub phase: String,
    /// Number of objects to process, as far as known.
    pub objects: u64,
    /// Number of objects processed so far.
    pub objects_done: u64,
    /// Total size of the objects to process.
    pub bytes: u64,
    /// Size of the objects processed so far.
    pub bytes_done: u64,
    /// Bytes that had to be copied.
    pub bytes_copied: u64,
    /// How long the task has been running.
    pub elapsed: Duration,
}

/// Whether the server of a backup required logins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Logins {
    /// The backup was made by a release that did not record this.
    #[default]
    Unknown,
    /// The server never required logins.
    Off,
    /// The server required logins, at the time of the backup or earlier.
    On,
}

impl Logins {
    /// The warning for a user who restores the backup to a server that requires no login.
    #[must_use]
    pub fn warning_if_open(self) -> Option<&'static str> {
        match self {
            Self::Off => None,
            Self::On => Some(
                "the server of the backup asked for a login, and this one does not: it is open to everybody who reaches it, until you set auth.enabled = true",
            ),
            Self::Unknown => Some(
                "the backup is of an earlier release, has no users, and does not say whether its server asked for a login; this one does not: it is open to everybody who reaches it, until you set auth.enabled = true",
            ),
        }
    }
}
