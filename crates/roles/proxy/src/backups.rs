//! Administrators' backup calls. The coordinator executes them.

use holdfast_admission::audit::{Class, Names, Pending};
use holdfast_node_api::coordinator::{CollectionName, PurgeHistoryRequest, TrimHistoryRequest};
use holdfast_proto::{
    admin::{
        self as pb,
        backups_server::{Backups, BackupsServer},
    },
    backup, status,
};
use holdfast_types::{
    Failure,
    backup::{BackupJob, BackupJobRequest, BackupOutcome, BackupScope, BackupTask, Logins},
};
use tonic::{Request, Response, Status};

use crate::Proxy;

/// Maximum size of a request. It is decoded before its sender is known, and tasks are small.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;

type Answer = Result<Response<pb::Job>, Status>;

impl Proxy {
    /// The service for tasks about backups.
    #[must_use]
    pub fn into_backups_server(self) -> BackupsServer<Self> {
        BackupsServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }
}

fn answer(proxy: &Proxy, job: Result<BackupJob, Failure>, event: Option<Pending>) -> Answer {
    if let Some(event) = event {
        let failure = job.as_ref().err();
        event.done(failure.map_or("ok", |failure| failure.code.name()));
    }
    match job {
        Ok(mut job) => {
            // Only a proxy knows whether its clients must log in.
            if let Some(BackupOutcome::Done(report)) = &mut job.outcome
                && !proxy.admission.gate.requires_login()
                && let Some(warning) = report.source_logins.and_then(Logins::warning_if_open)
            {
                report.notes.push(warning.to_owned());
            }
            Ok(Response::new(backup::job_to_wire(job)))
        }
        Err(failure) => Err(status::tonic_status(&failure)),
    }
}

/// What a task does with which backup, and the database and collection that it changes.
fn names_of_task(task: &pb::Task) -> Names {
    // A task that can't be read is refused.
    let Ok(task) = backup::task_from_wire(task.clone()) else {
        return Names::default();
    };
    let about = |subject: String| Names {
        subject,
        ..Names::default()
    };
    match task {
        BackupTask::Create(new) => about(format!("create {}", new.backup.name)),
        BackupTask::List { .. } => about("list".to_owned()),
        BackupTask::Verify(backup) | BackupTask::VerifyByRestore(backup) => {
            about(format!("verify {}", backup.name))
        }
        BackupTask::Delete(backup) => about(format!("delete {}", backup.name)),
        BackupTask::Restore(restore) => Names {
            subject: match restore.with_users {
                true => format!("restore {} with users", restore.backup.name),
                false => format!("restore {}", restore.backup.name),
            },
            ..destination(restore.scope, restore.to_database, restore.to_collection)
        },
        BackupTask::Undo {
            database,
            collection,
        } => Names {
            database,
            collection,
            subject: "undo".to_owned(),
            ..Names::default()
        },
        BackupTask::Branch(branch) => Names {
            subject: format!("branch of {}.{}", branch.database, branch.collection),
            database: branch.to_database,
            collection: branch.to_collection,
            ..Names::default()
        },
        BackupTask::RestoreAt(restore) => Names {
            subject: format!("restore to {}", restore.at.to_utc()),
            ..destination(restore.scope, restore.to_database, restore.to_collection)
        },
        BackupTask::RestoreRows(restore) => Names {
            subject: match restore.is_dry_run {
                true => format!("count rows to restore to {}", restore.at.to_utc()),
                false => format!("restore rows to {}", restore.at.to_utc()),
            },
            database: restore.database,
            collection: restore.collection,
            ..Names::default()
        },
        BackupTask::UndoDelete(undo) => about(format!("undo delete {}", undo.id)),
        BackupTask::ListDropped { .. } => about("list dropped".to_owned()),
        BackupTask::CreateSnapshot(new) => about(format!("create snapshot {}", new.name)),
        BackupTask::RestoreSnapshot(restore) => Names {
            subject: format!("restore snapshot {}", restore.name),
            database: restore.to_database,
            collection: restore.to_collection,
            ..Names::default()
        },
        BackupTask::RestoreDropped {
            scope,
            to_database,
            to_collection,
            ..
        } => Names {
            subject: "restore dropped".to_owned(),
            ..destination(Some(scope), to_database, to_collection)
        },
        BackupTask::History {
            database,
            collection,
            ..
        } => Names {
            database,
            collection,
            subject: "history".to_owned(),
            ..Names::default()
        },
    }
}

/// The database and the collection that a restore changes.
fn destination(
    scope: Option<BackupScope>,
    to_database: Option<String>,
    to_collection: Option<String>,
) -> Names {
    let (database, collection) = match scope {
        None => (None, None),
        Some(BackupScope::Database(database)) => (Some(database), None),
        Some(BackupScope::Collection {
            database,
            collection,
        }) => (Some(database), Some(collection)),
    };
    Names {
        database: to_database.or(database).unwrap_or_default(),
        collection: to_collection.or(collection).unwrap_or_default(),
        ..Names::default()
    }
}

fn names_of_trim(trim: &pb::Trim) -> Names {
    match trim.what.clone() {
        Some(pb::trim::What::Purge(pb::CollectionName {
            database,
            collection,
        })) => Names {
            database,
            collection,
            subject: if trim.only_dropped {
                "purge dropped"
            } else {
                "purge"
            }
            .to_owned(),
            ..Names::default()
        },
        Some(pb::trim::What::KeepMs(ms)) => Names {
            subject: format!("trim to {} s", ms / 1_000),
            ..Names::default()
        },
        None => Names::default(),
    }
}

pub(crate) fn names_of_job(job: &pb::JobId) -> Names {
    Names {
        subject: format!("job {}", job.id),
        ..Names::default()
    }
}

#[tonic::async_trait]
impl Backups for Proxy {
    async fn start(&self, request: Request<pb::Task>) -> Answer {
        let admitted = self.admission.admit_admin(
            "StartBackupTask",
            Class::Definition,
            request,
            names_of_task,
        );
        let (task, event) = admitted.await?;
        let job = match backup::task_from_wire(task) {
            Ok(task) => self.coordinator.start_backup_task(task).await,
            Err(failure) => Err(failure),
        };
        answer(self, job, event)
    }

    async fn get(&self, request: Request<pb::JobId>) -> Answer {
        let admitted =
            self.admission
                .admit_admin("GetBackupTask", Class::Read, request, names_of_job);
        let (pb::JobId { id }, event) = admitted.await?;
        let request = BackupJobRequest { id, cancel: false };
        answer(
            self,
            self.coordinator.backup_job_state(request).await,
            event,
        )
    }

    async fn trim_history(
        &self,
        request: Request<pb::Trim>,
    ) -> Result<Response<pb::Trimmed>, Status> {
        let admitted =
            self.admission
                .admit_admin("TrimHistory", Class::Definition, request, names_of_trim);
        let (pb::Trim { what, only_dropped }, event) = admitted.await?;
        let trimmed = match what {
            Some(pb::trim::What::KeepMs(keep_ms)) => {
                self.coordinator
                    .trim_history(&TrimHistoryRequest { keep_ms })
                    .await
            }
            Some(pb::trim::What::Purge(pb::CollectionName {
                database,
                collection,
            })) => {
                let name = CollectionName {
                    database,
                    collection,
                };
                self.coordinator
                    .purge_history(&PurgeHistoryRequest { name, only_dropped })
                    .await
            }
            None => Err(Failure::invalid("what: absent, or not known here")),
        };
        if let Some(event) = event {
            event.done(
                trimmed
                    .as_ref()
                    .map_or_else(|failure| failure.code.name(), |_| "ok"),
            );
        }
        let trimmed = trimmed.map_err(|failure| status::tonic_status(&failure))?;
        Ok(Response::new(pb::Trimmed {
            freed_bytes: trimmed.freed_bytes,
            begin: trimmed.begin,
        }))
    }

    async fn cancel(&self, request: Request<pb::JobId>) -> Answer {
        let admitted = self.admission.admit_admin(
            "CancelBackupTask",
            Class::Definition,
            request,
            names_of_job,
        );
        let (pb::JobId { id }, event) = admitted.await?;
        let request = BackupJobRequest { id, cancel: true };
        answer(
            self,
            self.coordinator.backup_job_state(request).await,
            event,
        )
    }
}
