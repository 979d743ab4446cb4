//! Tasks about backups and their reports: domain types from and to `proto/admin/backup.proto`. The
//! same messages travel from an operator to a proxy, and from there to the coordinator.
//!
//! Everything is destructured, so that a new field does not compile until it is handled.

mod report;

use holdfast_types::{
    CollectionId, Failure, Timestamp,
    backup::{
        BackupName, BackupScope, BackupTask, Branch, EarlierState, NewBackup, NewSnapshot, Restore,
        RestoreAt, RestoreNamespace, RestoreRows, RestoreSnapshot, UndoDelete,
    },
};

use crate::admin as pb;
pub use report::{job_from_wire, job_to_wire};

/// Converts a backup task to protobuf.
#[must_use]
pub fn task_to_wire(task: BackupTask) -> pb::Task {
    use pb::task::Task;
    let task = match task {
        BackupTask::Create(NewBackup {
            backup,
            scopes,
            with_users,
            is_full,
            bytes_per_second,
        }) => Task::Create(pb::Create {
            backup: Some(name_to_wire(backup)),
            scopes: scopes.into_iter().map(scope_to_wire).collect(),
            with_users,
            is_full,
            bytes_per_second,
        }),
        BackupTask::List { location, name } => Task::List(pb::List { location, name }),
        BackupTask::Verify(backup) => Task::Verify(name_to_wire(backup)),
        BackupTask::VerifyByRestore(backup) => Task::VerifyByRestore(name_to_wire(backup)),
        BackupTask::Delete(backup) => Task::Delete(name_to_wire(backup)),
        BackupTask::Restore(Restore {
            backup,
            scope,
            to_database,
            to_collection,
            with_users,
            bytes_per_second,
            drops_ttl,
        }) => Task::Restore(pb::Restore {
            backup: Some(name_to_wire(backup)),
            scope: scope.map(scope_to_wire),
            to_database,
            to_collection,
            with_users,
            bytes_per_second,
            drops_ttl,
        }),
        BackupTask::Undo {
            database,
            collection,
        } => Task::Undo(pb::CollectionName {
            database,
            collection,
        }),
        BackupTask::Branch(Branch {
            database,
            collection,
            to_database,
            to_collection,
            at,
            drops_ttl,
        }) => Task::Branch(pb::Branch {
            database,
            collection,
            to_database,
            to_collection,
            at: at.map(|at| at.0),
            drops_ttl,
        }),
        BackupTask::RestoreAt(RestoreAt {
            at,
            scope,
            to_database,
            to_collection,
            drops_ttl,
        }) => Task::RestoreAt(pb::RestoreAt {
            at: at.0,
            scope: scope.map(scope_to_wire),
            to_database,
            to_collection,
            drops_ttl,
        }),
        BackupTask::RestoreRows(RestoreRows {
            database,
            collection,
            namespace,
            filter,
            at,
            is_dry_run,
            bytes_per_second,
        }) => Task::RestoreRows(pb::RestoreRows {
            database,
            collection,
            namespace,
            filter,
            at: at.0,
            is_dry_run,
            bytes_per_second,
        }),
        BackupTask::RestoreNamespace(it) => Task::RestoreNamespace(namespace_to_wire(it)),
        BackupTask::UndoDelete(UndoDelete {
            database,
            collection,
            namespace,
            id,
            is_dry_run,
            bytes_per_second,
        }) => Task::UndoDelete(pb::UndoDelete {
            database,
            collection,
            namespace,
            id: id.to_string(),
            is_dry_run,
            bytes_per_second,
        }),
        BackupTask::ListDropped { database } => Task::ListDropped(pb::ListDropped {
            database: database.unwrap_or_default(),
        }),
        BackupTask::CreateSnapshot(NewSnapshot {
            id,
            collection,
            name,
            description,
        }) => Task::CreateSnapshot(pb::CreateSnapshot {
            id,
            collection: collection.0,
            name,
            description,
        }),
        BackupTask::RestoreSnapshot(RestoreSnapshot {
            collection,
            name,
            to_database,
            to_collection,
        }) => Task::RestoreSnapshot(pb::RestoreSnapshot {
            collection: collection.0,
            name,
            to_database,
            to_collection,
        }),
        BackupTask::RestoreDropped {
            scope,
            partition,
            to_database,
            to_collection,
            drops_ttl,
        } => Task::RestoreDropped(pb::RestoreDropped {
            scope: Some(scope_to_wire(scope)),
            partition,
            to_database,
            to_collection,
            drops_ttl,
        }),
        BackupTask::History {
            database,
            collection,
            deletes_since,
        } => Task::History(pb::GetHistory {
            database,
            collection,
            deletes_since: deletes_since.0,
        }),
    };
    pb::Task { task: Some(task) }
}

/// Converts a backup task from protobuf.
///
/// # Errors
/// `InvalidArgument` with the path of the field.
pub fn task_from_wire(pb::Task { task }: pb::Task) -> Result<BackupTask, Failure> {
    use pb::task::Task;
    let task = task.ok_or_else(|| Failure::invalid("task: absent, or not known here"))?;
    Ok(match task {
        Task::Create(pb::Create {
            backup,
            scopes,
            with_users,
            is_full,
            bytes_per_second,
        }) => BackupTask::Create(NewBackup {
            backup: required(backup)?,
            scopes: scopes.into_iter().map(scope_from_wire).collect(),
            with_users,
            is_full,
            bytes_per_second: check_rate(bytes_per_second)?,
        }),
        Task::List(pb::List { location, name }) => BackupTask::List { location, name },
        Task::Verify(backup) => BackupTask::Verify(name_from_wire(backup)),
        Task::VerifyByRestore(backup) => BackupTask::VerifyByRestore(name_from_wire(backup)),
        Task::Delete(backup) => BackupTask::Delete(name_from_wire(backup)),
        Task::Restore(pb::Restore {
            backup,
            scope,
            to_database,
            to_collection,
            with_users,
            bytes_per_second,
            drops_ttl,
        }) => BackupTask::Restore(Restore {
            backup: required(backup)?,
            scope: scope.map(scope_from_wire),
            to_database,
            to_collection,
            with_users,
            bytes_per_second: check_rate(bytes_per_second)?,
            drops_ttl,
        }),
        Task::Undo(pb::CollectionName {
            database,
            collection,
        }) => BackupTask::Undo {
            database,
            collection,
        },
        Task::Branch(pb::Branch {
            database,
            collection,
            to_database,
            to_collection,
            at,
            drops_ttl,
        }) => BackupTask::Branch(Branch {
            database,
            collection,
            to_database,
            to_collection,
            at: at.map(Timestamp),
            drops_ttl,
        }),
        Task::RestoreAt(pb::RestoreAt {
            at,
            scope,
            to_database,
            to_collection,
            drops_ttl,
        }) => BackupTask::RestoreAt(RestoreAt {
            at: Timestamp(at),
            scope: scope.map(scope_from_wire),
            to_database,
            to_collection,
            drops_ttl,
        }),
        Task::RestoreRows(pb::RestoreRows {
            database,
            collection,
            namespace,
            filter,
            at,
            is_dry_run,
            bytes_per_second,
        }) => BackupTask::RestoreRows(RestoreRows {
            database,
            collection,
            namespace,
            filter,
            at: Timestamp(at),
            is_dry_run,
            bytes_per_second: check_rate(bytes_per_second)?,
        }),
        Task::RestoreNamespace(it) => BackupTask::RestoreNamespace(namespace_from_wire(it)?),
        Task::UndoDelete(pb::UndoDelete {
            database,
            collection,
            namespace,
            id,
            is_dry_run,
            bytes_per_second,
        }) => BackupTask::UndoDelete(UndoDelete {
            database,
            collection,
            namespace,
            id: id
                .parse()
                .map_err(|why| Failure::invalid(format!("id: {why}")))?,
            is_dry_run,
            bytes_per_second: check_rate(bytes_per_second)?,
        }),
        Task::ListDropped(pb::ListDropped { database }) => BackupTask::ListDropped {
            database: Some(database).filter(|name| !name.is_empty()),
        },
        Task::CreateSnapshot(pb::CreateSnapshot {
            id,
            collection,
            name,
            description,
        }) => BackupTask::CreateSnapshot(NewSnapshot {
            id,
            collection: CollectionId(collection),
            name,
            description,
        }),
        Task::RestoreSnapshot(pb::RestoreSnapshot {
            collection,
            name,
            to_database,
            to_collection,
        }) => BackupTask::RestoreSnapshot(RestoreSnapshot {
            collection: CollectionId(collection),
            name,
            to_database,
            to_collection,
        }),
        Task::RestoreDropped(pb::RestoreDropped {
            scope,
            partition,
            to_database,
            to_collection,
            drops_ttl,
        }) => BackupTask::RestoreDropped {
            scope: scope_from_wire(scope.ok_or_else(|| Failure::invalid("scope: absent"))?),
            partition,
            to_database,
            to_collection,
            drops_ttl,
        },
        Task::History(pb::GetHistory {
            database,
            collection,
            deletes_since,
        }) => BackupTask::History {
            database,
            collection,
            deletes_since: Timestamp(deletes_since),
        },
    })
}

fn namespace_to_wire(restore: RestoreNamespace) -> pb::RestoreNamespace {
    let RestoreNamespace {
        database,
        collection,
        namespace,
        from,
        is_dry_run,
        bytes_per_second,
    } = restore;
    let from = Some(match from {
        EarlierState::Moment(at) => pb::restore_namespace::From::At(at.0),
        EarlierState::Backup(name) => pb::restore_namespace::From::Backup(name_to_wire(name)),
    });
    pb::RestoreNamespace {
        database,
        collection,
        namespace,
        is_dry_run,
        bytes_per_second,
        from,
    }
}

fn namespace_from_wire(wire: pb::RestoreNamespace) -> Result<RestoreNamespace, Failure> {
    let pb::RestoreNamespace {
        database,
        collection,
        namespace,
        is_dry_run,
        bytes_per_second,
        from,
    } = wire;
    let from = match from.ok_or_else(|| Failure::invalid("it needs at or backup"))? {
        pb::restore_namespace::From::At(at) => EarlierState::Moment(Timestamp(at)),
        pb::restore_namespace::From::Backup(name) => EarlierState::Backup(name_from_wire(name)),
    };
    Ok(RestoreNamespace {
        database,
        collection,
        namespace,
        from,
        is_dry_run,
        bytes_per_second: check_rate(bytes_per_second)?,
    })
}

fn check_rate(bytes_per_second: Option<u64>) -> Result<Option<u64>, Failure> {
    if bytes_per_second == Some(0) {
        return Err(Failure::invalid(
            "bytes_per_second: nothing would be copied at 0; leave it out for no limit",
        ));
    }
    Ok(bytes_per_second)
}

fn required(backup: Option<pb::BackupName>) -> Result<BackupName, Failure> {
    backup
        .map(name_from_wire)
        .ok_or_else(|| Failure::invalid("backup: absent"))
}

fn name_to_wire(BackupName { location, name }: BackupName) -> pb::BackupName {
    pb::BackupName { location, name }
}

fn name_from_wire(pb::BackupName { location, name }: pb::BackupName) -> BackupName {
    BackupName { location, name }
}

fn scope_to_wire(scope: BackupScope) -> pb::Scope {
    match scope {
        BackupScope::Database(database) => pb::Scope {
            database,
            collection: None,
        },
        BackupScope::Collection {
            database,
            collection,
        } => pb::Scope {
            database,
            collection: Some(collection),
        },
    }
}

fn scope_from_wire(wire: pb::Scope) -> BackupScope {
    let pb::Scope {
        database,
        collection,
    } = wire;
    match collection {
        None => BackupScope::Database(database),
        Some(collection) => BackupScope::Collection {
            database,
            collection,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_task_survives_the_wire() {
        let backup = || BackupName {
            location: "/backups".to_owned(),
            name: "nightly".to_owned(),
        };
        let collection = || BackupScope::Collection {
            database: "shop".to_owned(),
            collection: "books".to_owned(),
        };
        let tasks = [
            BackupTask::Create(NewBackup {
                backup: backup(),
                scopes: vec![BackupScope::Database("shop".to_owned()), collection()],
                with_users: true,
                is_full: true,
                bytes_per_second: Some(7),
            }),
            BackupTask::List {
                location: "s3://a/b".to_owned(),
                name: None,
            },
            BackupTask::ListDropped { database: None },
            BackupTask::UndoDelete(UndoDelete {
                namespace: None,
                database: "a".to_owned(),
                collection: "b".to_owned(),
                id: "7fL2".parse().unwrap(),
                is_dry_run: true,
                bytes_per_second: Some(7),
            }),
            BackupTask::Verify(backup()),
            BackupTask::VerifyByRestore(backup()),
            BackupTask::Delete(backup()),
            BackupTask::Restore(Restore {
                backup: backup(),
                scope: Some(collection()),
                to_database: None,
                to_collection: Some("old".to_owned()),
                with_users: true,
                bytes_per_second: None,
                drops_ttl: true,
            }),
            BackupTask::Undo {
                database: "shop".to_owned(),
                collection: "books".to_owned(),
            },
            BackupTask::Branch(Branch {
                database: "a".to_owned(),
                collection: "b".to_owned(),
                to_database: "c".to_owned(),
                to_collection: "d".to_owned(),
                at: Some(Timestamp(7)),
                drops_ttl: true,
            }),
            BackupTask::RestoreAt(RestoreAt {
                at: Timestamp(7),
                scope: Some(collection()),
                to_database: Some("c".to_owned()),
                to_collection: None,
                drops_ttl: true,
            }),
            BackupTask::RestoreNamespace(RestoreNamespace {
                database: "a".to_owned(),
                collection: "b".to_owned(),
                namespace: "acme".to_owned(),
                from: EarlierState::Moment(Timestamp(7)),
                is_dry_run: true,
                bytes_per_second: Some(7),
            }),
            BackupTask::RestoreRows(RestoreRows {
                database: "a".to_owned(),
                collection: "b".to_owned(),
                filter: "id > 3".to_owned(),
                namespace: Some("acme".to_owned()),
                at: Timestamp(7),
                is_dry_run: true,
                bytes_per_second: Some(7),
            }),
            BackupTask::CreateSnapshot(NewSnapshot {
                id: 3,
                collection: CollectionId(4),
                name: "a".to_owned(),
                description: "b".to_owned(),
            }),
            BackupTask::RestoreSnapshot(RestoreSnapshot {
                collection: CollectionId(4),
                name: "a".to_owned(),
                to_database: "c".to_owned(),
                to_collection: "d".to_owned(),
            }),
            BackupTask::RestoreDropped {
                scope: collection(),
                partition: Some("p".to_owned()),
                to_database: None,
                to_collection: Some("d".to_owned()),
                drops_ttl: true,
            },
            BackupTask::History {
                database: "a".to_owned(),
                collection: "b".to_owned(),
                deletes_since: Timestamp(7),
            },
        ];
        for task in tasks {
            assert_eq!(task_from_wire(task_to_wire(task.clone())), Ok(task));
        }
    }

    #[test]
    fn a_task_without_its_parts_is_refused_by_name() {
        let refused = |task| task_from_wire(pb::Task { task }).unwrap_err().message;
        assert!(refused(None).starts_with("task: absent"));
        let create = pb::Create::default();
        let create = Some(pb::task::Task::Create(create));
        assert_eq!(refused(create), "backup: absent");
        let never = pb::Restore {
            backup: Some(pb::BackupName::default()),
            bytes_per_second: Some(0),
            ..pb::Restore::default()
        };
        let never = refused(Some(pb::task::Task::Restore(never)));
        assert!(never.starts_with("bytes_per_second"), "{never}");
    }
}
