//! Bulk imports: the rows of files become rows of a collection, as if they were inserted.
//!
//! | module   | what it knows                                                          |
//! |----------|------------------------------------------------------------------------|
//! | `calls`  | starts imports, and tells how far they are                             |
//! | `options` | what a client may choose                                               |
//! | `job`    | one import: checks all files, then writes their rows, piece by piece   |
//! | `rows`   | the rows of a piece, from the checks of an insert to the log           |
//! | `chunk`  | many pieces of a large import, which become segments directly          |
//!
//! Each import is a job, whose record has the number of rows that are stored. After a crash it
//! resumes from there. Rows that were stored since the number was saved are written again, with the
//! same keys and under the same request numbers, so no row is duplicated.

pub(crate) mod calls;
mod chunk;
mod job;
mod options;
mod rows;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_jobs::{Claim, Executor, logged};
use holdfast_meta::{Import, Job, Work};
use holdfast_models::Patience;
use holdfast_proto::status;
use holdfast_row_files::Source;
use holdfast_types::{Failure, FunctionKind, backup::BackupJob};
use tokio::time::Instant;

use self::{job::Importing, rows::collection};
use crate::{Proxy, write::embedding::Paid};

/// How long an import waits out the rate limit of a model server without getting an answer.
const MODEL_WAIT_MAX: Duration = Duration::from_secs(3_600);

#[async_trait]
impl Executor for Proxy {
    fn executes(&self, work: &Work) -> bool {
        import_of(work).is_some()
    }

    fn needs_model(&self, work: &Work) -> bool {
        let meta = import_of(work).and_then(|import| collection(self, import).ok());
        meta.is_some_and(|meta| {
            meta.schema
                .functions_of(FunctionKind::TextEmbedding)
                .count()
                > 0
        })
    }

    fn keep(&self) -> Duration {
        self.files.options().keep
    }

    async fn execute(&self, claim: &Claim) -> Result<Option<BackupJob>, Failure> {
        let deadline_ms = import_of(&claim.job().work).and_then(|import| import.deadline_ms);
        let left = |end: u64| Duration::from_millis(end.saturating_sub(self.clock.unix_ms()));
        let paid = &Arc::new(Paid::new(Patience {
            wait_max: MODEL_WAIT_MAX,
            deadline: deadline_ms.and_then(|end| Instant::now().checked_add(left(end))),
        }));
        let import = |job| async move { Importing::new(self, claim, job, paid)?.run().await };
        claim.retry(import).await.map(|()| None)
    }

    async fn give_up(&self, job: &Job, failure: &Failure) -> String {
        let error = logged(failure);
        tracing::warn!(
            job = job.id,
            error,
            "an import has failed; its state says why"
        );
        let reason = status::from_failure(failure).reason;
        match import_of(&job.work) {
            // It was stopped between two saves.
            Some(Import {
                rows,
                is_checked: true,
                ..
            }) if job.is_cancelled => {
                format!("{reason}; at least {rows} rows were stored before, and stay")
            }
            Some(Import {
                rows: rows @ 1.., ..
            }) => {
                format!("{reason}; {rows} rows were stored before, and stay")
            }
            _ => reason,
        }
    }
}

pub(crate) fn import_of(work: &Work) -> Option<&Import> {
    match work {
        Work::Import(import) => Some(import),
        Work::Backup(..) | Work::Compaction(_) | Work::Transition(_) => None,
    }
}

/// Opens a file that may be imported, on a dedicated thread, because it may wait for a disk or a
/// bucket.
async fn open(proxy: &Proxy, database: &str, name: &str) -> Result<Source, Failure> {
    let (files, database, name) = (proxy.files.clone(), database.to_owned(), name.to_owned());
    let opened = tokio::task::spawn_blocking(move || files.open(&database, &name)).await;
    opened.unwrap_or_else(|e| Err(Failure::internal(format!("opening a file: {e}"))))
}
