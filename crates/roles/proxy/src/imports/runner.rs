//! Carries out imports, several at a time.

use std::{collections::HashSet, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt};
use holdfast_meta::{Import, ImportState, StoredImport};
use holdfast_models::Patience;
use holdfast_proto::status;
use holdfast_runtime::Shutdown;
use holdfast_types::{Code, Failure, FunctionKind};
use tokio::{task::JoinSet, time::Instant};

use super::{
    job::Job,
    rows::{collection, is_temporary, logged},
};
use crate::{Proxy, write::embedding::Paid};

/// Imports that are carried out at the same time. The others wait.
const RUNNING_MAX: usize = 4;
/// Of these, imports that need a model server. While it is down, others go on.
const WITH_MODEL_MAX: usize = RUNNING_MAX - 1;
/// How often to look for imports that can be forgotten.
const LOOK_PERIOD: Duration = Duration::from_secs(60);
/// An import that fails for the moment goes on after pauses that grow up to this one.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum consecutive transient failures without progress.
const FAILURES_MAX: u32 = 20;
/// How long an import waits out the rate limit of a model server without getting an answer.
const MODEL_WAIT_MAX: Duration = Duration::from_secs(3_600);
/// So many processes in a row may end while they carry out an import that doesn't get on.
const STARTS_MAX: u32 = 3;
/// How long the end of a process waits for the metadata store.
const STOP_MAX: Duration = Duration::from_secs(2);
/// Maximum length of the reason of a failure, in bytes. It may quote a file, and a value of the metadata
/// store has a limit.
const REASON_BYTES_MAX: usize = 4 << 10;
/// Maximum number of imports that are listed after their end.
const ENDED_MAX: usize = 1_000;

impl Proxy {
    /// Carries out bulk imports until `shutdown`. Call it in the process that has the active
    /// coordinator. Imports that run then go on in the next one.
    pub async fn run_imports(self, shutdown: Shutdown) {
        let mut runner = Runner {
            proxy: self,
            shutdown: shutdown.clone(),
            running: JoinSet::new(),
            numbers: HashSet::new(),
        };
        loop {
            let failure = tokio::select! {
                () = shutdown.triggered() => break,
                looked = runner.look() => looked.err(),
            };
            if let Some(failure) = failure {
                tracing::warn!(error = %failure, "the list of imports can't be read; trying again");
                if shutdown.triggered_within(PAUSE_MIN).await {
                    break;
                }
            }
        }
        while runner.running.join_next().await.is_some() {}
    }
}

struct Runner {
    proxy: Proxy,
    shutdown: Shutdown,
    running: JoinSet<i64>,
    /// The numbers of those that run.
    numbers: HashSet<i64>,
}

impl Runner {
    fn needs_model(&self, import: &Import) -> bool {
        collection(&self.proxy, import).is_ok_and(|meta| {
            let embeddings = meta.schema.functions_of(FunctionKind::TextEmbedding);
            embeddings.count() > 0
        })
    }

    /// Starts what can be started, forgets what ended long ago, and waits for a change.
    async fn look(&mut self) -> Result<(), Failure> {
        let catalog = &self.proxy.catalog;
        let (imports, revision) = catalog.imports().await?;
        let keep = self.proxy.files.options().keep;
        let ended = imports.iter().filter(|found| found.import.has_ended());
        let mut too_many = ended.count().saturating_sub(ENDED_MAX);
        // If processes have ended again and again, the import that ends them is found by itself.
        let is_suspect = |import: &Import| !import.has_ended() && import.starts > 1;
        let running_max = match imports.iter().any(|found| is_suspect(&found.import)) {
            true => 1,
            false => RUNNING_MAX,
        };
        let all = imports.iter().map(|found| &found.import);
        let running = all.filter(|import| self.numbers.contains(&import.id));
        let mut with_model = running.filter(|import| self.needs_model(import)).count();
        for stored in imports {
            let import = &stored.import;
            if let Some(ended_ms) = import.ended_ms {
                let clock = &self.proxy.clock;
                if (ended_ms < clock.unix_ms_ago(keep) && clock.is_proven(keep)) || too_many > 0 {
                    catalog.forget_import(&stored).await?;
                    too_many = too_many.saturating_sub(1);
                }
            } else if self.running.len() < running_max
                && (with_model < WITH_MODEL_MAX || !self.needs_model(import))
                && self.numbers.insert(import.id)
            {
                with_model += usize::from(self.needs_model(import));
                let done = carry_out(self.proxy.clone(), import.id, self.shutdown.clone());
                self.running.spawn(done);
            }
        }
        let mut changes = catalog.import_changes(revision).await?;
        let look_again = tokio::time::sleep(LOOK_PERIOD);
        tokio::pin!(look_again);
        loop {
            tokio::select! {
                () = &mut look_again => return Ok(()),
                Some(done) = self.running.join_next() => {
                    let number = done.map_err(|e| Failure::internal(format!("an import stopped: {e}")))?;
                    self.numbers.remove(&number);
                    return Ok(());
                }
                changed = changes.next() => {
                    let ended = || Err(Failure::new(Code::Unavailable, "nobody tells of changes"));
                    // Those that run change all the time.
                    if changed.unwrap_or_else(ended)?.iter().any(|id| !self.numbers.contains(id)) {
                        return Ok(());
                    }
                }
            }
        }
    }
}

/// Carries out an import until it has ended, or until `shutdown`. Returns its number.
async fn carry_out(proxy: Proxy, number: i64, shutdown: Shutdown) -> i64 {
    tokio::select! {
        () = try_until_ended(&proxy, number) => {}
        () = shutdown.triggered() => {
            let uncounted = tokio::time::timeout(STOP_MAX, uncount_start(&proxy, number)).await;
            if !matches!(uncounted, Ok(Ok(()))) {
                tracing::debug!(import = number, ?uncounted, "an import counts as interrupted");
            }
        }
    }
    number
}

async fn try_until_ended(proxy: &Proxy, number: i64) {
    let (mut failures, mut pause) = (0, PAUSE_MIN);
    let (mut is_counted, mut paid) = (false, None);
    loop {
        let failure = match proxy.catalog.import(number).await {
            Ok(None) => return,
            Ok(Some(stored)) if stored.import.has_ended() => return,
            Ok(Some(mut stored)) => {
                let counted = match is_counted {
                    true => Ok(()),
                    false => count_start(proxy, &mut stored).await,
                };
                is_counted = counted.is_ok();
                let before = stored.import.clone();
                let paid =
                    paid.get_or_insert_with(|| Arc::new(Paid::new(patience(proxy, &before))));
                let run = async {
                    counted?;
                    Job::new(proxy, &mut stored, Arc::clone(paid)).run().await
                };
                let run = AssertUnwindSafe(run).catch_unwind().await;
                let run = run.unwrap_or_else(|_| Err(Failure::internal("an import panicked")));
                let Err(failure) = run else {
                    let rows = stored.import.rows;
                    tracing::info!(import = number, rows, "an import is done");
                    return;
                };
                if before != stored.import {
                    (failures, pause) = (0, PAUSE_MIN);
                }
                let is_final = !is_temporary(failure.code) || failures == FAILURES_MAX;
                if is_final && end(proxy, &mut stored, &failure).await {
                    return;
                }
                failure
            }
            Err(failure) => failure,
        };
        tracing::warn!(
            import = number,
            error = logged(&failure),
            "an import can't go on; trying again"
        );
        tokio::time::sleep(pause).await;
        failures = (failures + 1).min(FAILURES_MAX);
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn patience(proxy: &Proxy, import: &Import) -> Patience {
    let left = |end: u64| Duration::from_millis(end.saturating_sub(proxy.clock.unix_ms()));
    Patience {
        wait_max: MODEL_WAIT_MAX,
        deadline: import
            .deadline_ms
            .and_then(|end| Instant::now().checked_add(left(end))),
    }
}

/// Notes that another process carries out an import. If none of the last ones got on with it before it
/// ended, the import may be the reason.
async fn count_start(proxy: &Proxy, stored: &mut StoredImport) -> Result<(), Failure> {
    if stored.import.starts >= STARTS_MAX {
        return Err(Failure::invalid(format!(
            "the server ended {STARTS_MAX} times while it carried out this import. Its log may say why; if the files are not the reason, start the import again"
        )));
    }
    stored.import.starts += 1;
    proxy.catalog.save_import(stored).await
}

/// Takes back what [`count_start`] noted, since this process ends in order.
async fn uncount_start(proxy: &Proxy, number: i64) -> Result<(), Failure> {
    match proxy.catalog.import(number).await? {
        Some(mut stored) if stored.import.starts > 0 && !stored.import.has_ended() => {
            stored.import.starts -= 1;
            proxy.catalog.save_import(&mut stored).await
        }
        _ => Ok(()),
    }
}

/// Ends an import with a failure. Returns whether that was saved.
async fn end(proxy: &Proxy, stored: &mut StoredImport, failure: &Failure) -> bool {
    tracing::warn!(
        import = stored.import.id,
        error = logged(failure),
        "an import has failed; its state says why"
    );
    let mut reason = status::from_failure(failure).reason;
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    if stored.import.rows > 0 {
        reason.push_str(&format!(
            "; {} rows were stored before, and stay",
            stored.import.rows
        ));
    }
    stored.import.state = ImportState::Failed(reason);
    stored.import.ended_ms = Some(proxy.clock.unix_ms());
    proxy.catalog.save_import(stored).await.is_ok()
}
