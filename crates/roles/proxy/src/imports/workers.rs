//! The workers among which an import divides its rows.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use holdfast_meta::Import;
use holdfast_node_api::{Importer, worker::ImportFileName};
use holdfast_types::{Code, Failure};
use tokio::time::{Instant, timeout};

/// How often a running import looks for workers that have joined or left.
const LOOK_PERIOD: Duration = Duration::from_secs(30);
/// Time limit for a worker to find a file. A slower worker gets no task.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Lists the workers of a cluster that take tasks, with their names.
pub type ListWorkers = Arc<dyn Fn() -> Vec<(Arc<str>, Arc<dyn Importer>)> + Send + Sync>;

/// The workers that can read the files of one import, or this process if there are none.
pub(super) struct Workers {
    job: i64,
    list: Option<ListWorkers>,
    local: Arc<dyn Importer>,
    able: Vec<Arc<dyn Importer>>,
    looked: Option<Instant>,
    turn: usize,
}

impl Workers {
    pub(super) fn new(job: i64, list: Option<ListWorkers>, local: Arc<dyn Importer>) -> Self {
        // Imports of a single task should not all begin with the same worker.
        let turn = usize::from(uuid::Uuid::new_v4().as_bytes()[0]);
        Self {
            job,
            list,
            local,
            able: Vec::new(),
            looked: None,
            turn,
        }
    }

    /// Asks the workers whether they see the same file as this process, unless that was done
    /// recently. A worker may be down, run an earlier release, or lack the setting or the folder.
    pub(super) async fn refresh(&mut self, import: &Import, file: usize) -> Result<(), Failure> {
        let is_due = self
            .looked
            .is_none_or(|looked| looked.elapsed() >= LOOK_PERIOD);
        let Some(list) = self.list.as_ref().filter(|_| is_due) else {
            return Ok(());
        };
        let name = ImportFileName {
            database: import.database.clone(),
            name: import.files[file].name.clone(),
        };
        let expected = self.local.file_version(&name).await?;
        let job = self.job;
        let all = list();
        let mut questions = Vec::new();
        for (_, worker) in &all {
            questions.push(timeout(ANSWER_MAX, worker.file_version(&name)));
        }
        let answers = join_all(questions).await;
        self.able.clear();
        for ((node, worker), answer) in all.into_iter().zip(answers) {
            let error = match answer {
                Ok(Ok(version)) if version == expected => {
                    self.able.push(worker);
                    continue;
                }
                Ok(Ok(_)) => Failure::invalid("its import.location has another file of this name"),
                Ok(Err(error)) => error,
                Err(_) => Failure::new(Code::Unavailable, "it does not answer"),
            };
            tracing::warn!(job, %node, %error, "a worker takes no part in an import");
        }
        if self.able.is_empty() {
            tracing::warn!(
                job,
                "no worker can read the files of an import, so the coordinator does; give the workers its import settings"
            );
        }
        self.looked = Some(Instant::now());
        Ok(())
    }

    pub(super) fn count(&self) -> u64 {
        self.able.len().max(1) as u64
    }

    /// The worker for the next task. Tasks end in the order in which they begin, so taking turns
    /// spreads them evenly.
    pub(super) fn choose(&mut self) -> Arc<dyn Importer> {
        self.turn += 1;
        let at = self.turn.checked_rem(self.able.len());
        Arc::clone(at.map_or(&self.local, |at| &self.able[at]))
    }
}
