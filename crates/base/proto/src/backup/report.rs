//! Converts backup jobs and their reports to and from protobuf.

use std::time::Duration;

use holdfast_types::{
    DatabaseId, Timestamp,
    backup::{
        BackupJob, BackupOutcome, BackupProgress, BackupReport, BackupSummary, CollectionSummary,
        DroppedCollection, History, HistoryEvent, Logins, RestoredCollection, RestoredRows,
        UserCounts,
    },
};

use crate::admin as pb;

/// Converts a backup job to protobuf.
#[must_use]
pub fn job_to_wire(job: BackupJob) -> pb::Job {
    let BackupJob {
        id,
        progress:
            BackupProgress {
                phase,
                objects,
                objects_done,
                bytes,
                bytes_done,
                bytes_copied,
                elapsed,
            },
        outcome,
    } = job;
    pb::Job {
        id,
        phase,
        objects,
        objects_done,
        bytes,
        bytes_done,
        bytes_copied,
        elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
        outcome: outcome.map(|outcome| match outcome {
            BackupOutcome::Done(report) => pb::job::Outcome::Done(report_to_wire(report)),
            BackupOutcome::Failed { code, message } => {
                pb::job::Outcome::Failed(pb::Problem { code, message })
            }
        }),
    }
}

/// Converts a backup job from protobuf.
#[must_use]
pub fn job_from_wire(wire: pb::Job) -> BackupJob {
    let pb::Job {
        id,
        phase,
        objects,
        objects_done,
        bytes,
        bytes_done,
        bytes_copied,
        elapsed_ms,
        outcome,
    } = wire;
    BackupJob {
        id,
        progress: BackupProgress {
            phase,
            objects,
            objects_done,
            bytes,
            bytes_done,
            bytes_copied,
            elapsed: Duration::from_millis(elapsed_ms),
        },
        outcome: outcome.map(|outcome| match outcome {
            pb::job::Outcome::Done(report) => BackupOutcome::Done(report_from_wire(report)),
            pb::job::Outcome::Failed(pb::Problem { code, message }) => {
                BackupOutcome::Failed { code, message }
            }
        }),
    }
}

fn report_to_wire(report: BackupReport) -> pb::Report {
    let BackupReport {
        backups,
        restored,
        damage,
        notes,
        source_logins,
        rows,
        history,
        dropped,
    } = report;
    pb::Report {
        backups: backups.into_iter().map(backup_to_wire).collect(),
        restored: restored.into_iter().map(restored_to_wire).collect(),
        damage,
        notes,
        source_logins: logins_to_wire(source_logins),
        rows: rows.map(rows_to_wire),
        history: history.map(history_to_wire),
        dropped: dropped.into_iter().map(dropped_to_wire).collect(),
    }
}

fn report_from_wire(wire: pb::Report) -> BackupReport {
    let pb::Report {
        backups,
        restored,
        damage,
        notes,
        source_logins,
        rows,
        history,
        dropped,
    } = wire;
    BackupReport {
        backups: backups.into_iter().map(backup_from_wire).collect(),
        restored: restored.into_iter().map(restored_from_wire).collect(),
        damage,
        notes,
        source_logins: logins_from_wire(source_logins),
        rows: rows.map(rows_from_wire),
        history: history.map(history_from_wire),
        dropped: dropped.into_iter().map(dropped_from_wire).collect(),
    }
}

fn logins_to_wire(logins: Option<Logins>) -> i32 {
    let wire = match logins {
        None => pb::Logins::Unspecified,
        Some(Logins::Unknown) => pb::Logins::Unknown,
        Some(Logins::Off) => pb::Logins::Off,
        Some(Logins::On) => pb::Logins::On,
    };
    wire.into()
}

fn logins_from_wire(wire: i32) -> Option<Logins> {
    match pb::Logins::try_from(wire) {
        Ok(pb::Logins::Unspecified) => None,
        Ok(pb::Logins::Unknown) | Err(_) => Some(Logins::Unknown),
        Ok(pb::Logins::Off) => Some(Logins::Off),
        Ok(pb::Logins::On) => Some(Logins::On),
    }
}

fn counts_to_wire(counts: UserCounts) -> pb::UserCounts {
    let UserCounts {
        users,
        roles,
        groups,
        keys,
    } = counts;
    pb::UserCounts {
        users,
        roles,
        groups,
        keys,
    }
}

fn counts_from_wire(wire: pb::UserCounts) -> UserCounts {
    let pb::UserCounts {
        users,
        roles,
        groups,
        keys,
    } = wire;
    UserCounts {
        users,
        roles,
        groups,
        keys,
    }
}

fn backup_to_wire(backup: BackupSummary) -> pb::Backup {
    let BackupSummary {
        name,
        ts,
        release,
        bytes,
        objects,
        databases,
        collections,
        logins,
        users,
    } = backup;
    pb::Backup {
        name,
        timestamp: ts.0,
        release,
        bytes,
        objects,
        collections: collections.into_iter().map(collection_to_wire).collect(),
        databases,
        logins: logins_to_wire(Some(logins)),
        users: users.map(counts_to_wire),
    }
}

fn backup_from_wire(wire: pb::Backup) -> BackupSummary {
    let pb::Backup {
        name,
        timestamp,
        release,
        bytes,
        objects,
        collections,
        databases,
        logins,
        users,
    } = wire;
    BackupSummary {
        name,
        ts: Timestamp(timestamp),
        release,
        bytes,
        objects,
        databases,
        collections: collections.into_iter().map(collection_from_wire).collect(),
        logins: logins_from_wire(logins).unwrap_or_default(),
        users: users.map(counts_from_wire),
    }
}

fn collection_to_wire(collection: CollectionSummary) -> pb::BackedUpCollection {
    let CollectionSummary {
        database,
        name,
        aliases,
        partitions,
        indexes,
        rows,
        bytes,
    } = collection;
    pb::BackedUpCollection {
        database,
        name,
        aliases,
        partitions,
        indexes,
        rows,
        bytes,
    }
}

fn collection_from_wire(wire: pb::BackedUpCollection) -> CollectionSummary {
    let pb::BackedUpCollection {
        database,
        name,
        aliases,
        partitions,
        indexes,
        rows,
        bytes,
    } = wire;
    CollectionSummary {
        database,
        name,
        aliases,
        partitions,
        indexes,
        rows,
        bytes,
    }
}

fn restored_to_wire(restored: RestoredCollection) -> pb::RestoredCollection {
    let RestoredCollection {
        database,
        name,
        rows,
        previous,
    } = restored;
    pb::RestoredCollection {
        database,
        name,
        rows,
        previous,
    }
}

fn restored_from_wire(wire: pb::RestoredCollection) -> RestoredCollection {
    let pb::RestoredCollection {
        database,
        name,
        rows,
        previous,
    } = wire;
    RestoredCollection {
        database,
        name,
        rows,
        previous,
    }
}

fn rows_to_wire(rows: RestoredRows) -> pb::RestoredRows {
    let RestoredRows {
        deleted,
        changed,
        unchanged,
        added,
        undo_at,
    } = rows;
    pb::RestoredRows {
        deleted,
        changed,
        unchanged,
        added,
        undo_at: undo_at.map(|ts| ts.0),
    }
}

fn rows_from_wire(wire: pb::RestoredRows) -> RestoredRows {
    let pb::RestoredRows {
        deleted,
        changed,
        unchanged,
        added,
        undo_at,
    } = wire;
    RestoredRows {
        deleted,
        changed,
        unchanged,
        added,
        undo_at: undo_at.map(Timestamp),
    }
}

fn dropped_to_wire(collection: DroppedCollection) -> pb::DroppedCollection {
    let DroppedCollection {
        database,
        database_id,
        name,
        dropped,
        kept_until,
    } = collection;
    pb::DroppedCollection {
        database,
        database_id: database_id.0,
        name,
        dropped: dropped.0,
        kept_until: kept_until.0,
    }
}

fn dropped_from_wire(wire: pb::DroppedCollection) -> DroppedCollection {
    let pb::DroppedCollection {
        database,
        database_id,
        name,
        dropped,
        kept_until,
    } = wire;
    DroppedCollection {
        database,
        database_id: DatabaseId(database_id),
        name,
        dropped: Timestamp(dropped),
        kept_until: Timestamp(kept_until),
    }
}

fn history_to_wire(History { from, to, events }: History) -> pb::History {
    let event = |HistoryEvent {
                     ts,
                     what,
                     delete,
                     database,
                 }| pb::HistoryEvent {
        delete_id: delete.map(|id| id.to_string()).unwrap_or_default(),
        database_id: database.0,
        timestamp: ts.0,
        what,
    };
    pb::History {
        from: from.0,
        to: to.0,
        events: events.into_iter().map(event).collect(),
    }
}

fn history_from_wire(pb::History { from, to, events }: pb::History) -> History {
    let event = |pb::HistoryEvent {
                     timestamp,
                     what,
                     delete_id,
                     database_id,
                 }| HistoryEvent {
        delete: delete_id.parse().ok(),
        database: DatabaseId(database_id),
        ts: Timestamp(timestamp),
        what,
    };
    History {
        from: Timestamp(from),
        to: Timestamp(to),
        events: events.into_iter().map(event).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_survives_the_wire() {
        let texts = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect();
        let report = BackupReport {
            backups: vec![BackupSummary {
                name: "nightly".to_owned(),
                ts: Timestamp(77),
                release: "1".to_owned(),
                bytes: 3,
                objects: 2,
                databases: texts(&["default"]),
                collections: vec![CollectionSummary {
                    database: "default".to_owned(),
                    name: "books".to_owned(),
                    aliases: texts(&["b"]),
                    partitions: texts(&["_default", "p"]),
                    indexes: texts(&["v"]),
                    rows: 5,
                    bytes: 3,
                }],
                logins: Logins::On,
                users: Some(UserCounts {
                    users: 4,
                    roles: 3,
                    groups: 2,
                    keys: 1,
                }),
            }],
            restored: vec![RestoredCollection {
                database: "default".to_owned(),
                name: "books".to_owned(),
                rows: 5,
                previous: Some("before".to_owned()),
            }],
            dropped: vec![DroppedCollection {
                database: "default".to_owned(),
                database_id: DatabaseId(1),
                name: "films".to_owned(),
                dropped: Timestamp(2),
                kept_until: Timestamp(3),
            }],
            damage: texts(&["one"]),
            notes: texts(&["two"]),
            source_logins: Some(Logins::Unknown),
            rows: Some(RestoredRows {
                deleted: 1,
                changed: 2,
                unchanged: 3,
                added: Some(4),
                undo_at: Some(Timestamp(5)),
            }),
            history: Some(History {
                from: Timestamp(1),
                to: Timestamp(3),
                events: vec![HistoryEvent {
                    ts: Timestamp(2),
                    what: "1 key deleted".to_owned(),
                    delete: "2S0".parse().ok(),
                    database: DatabaseId(1),
                }],
            }),
        };
        let failed = BackupOutcome::Failed {
            code: "corrupt".to_owned(),
            message: "damaged".to_owned(),
        };
        for outcome in [None, Some(BackupOutcome::Done(report)), Some(failed)] {
            let job = BackupJob {
                id: 4,
                progress: BackupProgress {
                    phase: "copying".to_owned(),
                    objects: 9,
                    objects_done: 8,
                    bytes: 7,
                    bytes_done: 6,
                    bytes_copied: 5,
                    elapsed: Duration::from_millis(1_234),
                },
                outcome,
            };
            assert_eq!(job_from_wire(job_to_wire(job.clone())), job);
        }
    }
}
