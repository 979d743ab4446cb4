//! The parts of backup jobs and their reports that have domain types.

use std::{fmt, time::Duration};

use holdfast_types::backup::{BackupProgress, DeleteId, Logins};

use super::{BackupJob, BackupOutcome, HistoryEvent, UserCounts};
use crate::{admin as pb, persisted::backup::LeftOut};

impl BackupJob {
    /// Describes the job `id`, which has no outcome while it runs.
    #[must_use]
    pub fn new(id: u64, progress: BackupProgress, outcome: Option<BackupOutcome>) -> Self {
        Self {
            id,
            phase: progress.phase,
            objects: progress.objects,
            objects_done: progress.objects_done,
            bytes: progress.bytes,
            bytes_done: progress.bytes_done,
            bytes_copied: progress.bytes_copied,
            elapsed_ms: u64::try_from(progress.elapsed.as_millis()).unwrap_or(u64::MAX),
            outcome,
        }
    }

    /// How far the job is.
    #[must_use]
    pub fn progress(&self) -> BackupProgress {
        BackupProgress {
            phase: self.phase.clone(),
            objects: self.objects,
            objects_done: self.objects_done,
            bytes: self.bytes,
            bytes_done: self.bytes_done,
            bytes_copied: self.bytes_copied,
            elapsed: Duration::from_millis(self.elapsed_ms),
        }
    }
}

impl HistoryEvent {
    /// The id of the delete, if the event is a delete that can be undone.
    #[must_use]
    pub fn delete(&self) -> Option<DeleteId> {
        self.delete_id.parse().ok()
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "collection {}.{} is left out: {}",
            self.database, self.collection, self.reason
        )
    }
}

impl fmt::Display for UserCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            users,
            roles,
            groups,
            keys,
        } = self;
        write!(
            f,
            "{users} users, {roles} roles, {groups} privilege groups and {keys} API keys"
        )
    }
}

/// Converts whether a server required logins to the number in a report.
#[must_use]
pub fn logins_to_wire(logins: Logins) -> i32 {
    let wire = match logins {
        Logins::Unknown => pb::Logins::Unknown,
        Logins::Off => pb::Logins::Off,
        Logins::On => pb::Logins::On,
    };
    wire.into()
}

/// The reverse of [`logins_to_wire`]. Returns `None` if the report has no such number.
#[must_use]
pub fn logins_from_wire(wire: i32) -> Option<Logins> {
    match pb::Logins::try_from(wire) {
        Ok(pb::Logins::Unspecified) => None,
        Ok(pb::Logins::Unknown) | Err(_) => Some(Logins::Unknown),
        Ok(pb::Logins::Off) => Some(Logins::Off),
        Ok(pb::Logins::On) => Some(Logins::On),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_its_progress() {
        let progress = BackupProgress {
            phase: "copying".to_owned(),
            objects: 9,
            objects_done: 8,
            bytes: 7,
            bytes_done: 6,
            bytes_copied: 5,
            elapsed: Duration::from_millis(1_234),
        };
        assert_eq!(
            BackupJob::new(4, progress.clone(), None).progress(),
            progress
        );
    }
}
