//! One pass of the scrub, and the order of its parts.

use std::{
    collections::{BTreeSet, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use holdfast_backup::{Location, Progress};
use holdfast_node_api::coordinator::{ScrubFinding, ScrubReport, ScrubRequest};
use holdfast_storage::{Store, history::History, second_bucket::Status, transfer::Throttle};
use holdfast_types::{Code, CollectionId, Failure};
use metrics::counter;
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, Semaphore},
    time::{sleep, timeout},
};

use super::{Findings, Scrub, ScrubComponents, ScrubOptions, checkpoint::Checkpoint};
use crate::STORE_WAIT;

/// Number of objects that are read concurrently.
pub(super) const READS: usize = 8;
/// How long a pass waits for what may still be on its way to a store, and how often it looks.
pub(super) const ARRIVAL_MAX: Duration = Duration::from_secs(10);
pub(super) const POLL: Duration = Duration::from_millis(500);
/// How long a repair waits for the nodes to serve its collections again.
const REOPEN_MAX: Duration = Duration::from_secs(30);
/// Number of already verified bytes that a pass reads again anyway, because that takes almost no
/// time.
const REREAD_BYTES: u64 = 8 << 20;

/// The store that is being scrubbed: the main one, or the second bucket.
pub(super) struct Target {
    pub(super) is_second: bool,
    pub(super) store: Arc<Store>,
    pub(super) history: History,
}

/// A scrub in progress.
pub(crate) struct Pass<'s> {
    pub(super) scrub: &'s Scrub,
    pub(super) request: ScrubRequest,
    pub(super) parts: Option<Arc<ScrubComponents>>,
    pub(super) known: Findings,
    pub(super) first: Target,
    second: OnceCell<Result<Option<Target>, Failure>>,
    pub(super) locations: OnceCell<Vec<Location>>,
    /// Bytes that may still be spent on objects that were verified before.
    pub(super) rereads: AtomicU64,
    /// Whether this pass reads the objects that no pass has verified yet.
    pub(super) reads_new: bool,
    /// Number of objects that this pass has not read.
    pub(super) skipped: AtomicU64,
    /// For a resumable pass, its progress and the monotonic time at which that was stored.
    pub(super) checkpoint: Mutex<Option<(Checkpoint, Duration)>>,
    pub(super) reads: Semaphore,
    limit: Progress,
    /// The settings that limit the pass's read rate, if the request sets no limit.
    limited_by: Option<ScrubOptions>,
    pub(super) report: Mutex<ScrubReport>,
}

impl Scrub {
    /// Scrubs at once. Returns when the nodes serve what was repaired.
    ///
    /// # Errors
    /// A backup location of the request can't be opened.
    pub async fn run(&self, request: &ScrubRequest) -> Result<ScrubReport, Failure> {
        if let Some(ms) = request.listed_within_ms {
            return self.known_damage(Duration::from_millis(ms)).await;
        }
        for location in &request.locations {
            self.open_location(location).await?;
        }
        let mut request = request.clone();
        // Only an operator's scrub overrides the setting.
        request.repairs &= !request.only_live || self.repairs_by_itself();
        let mut report = Pass::new(self, request).run().await;
        let repaired = fully_repaired(&report.findings);
        let serving = async {
            for id in repaired {
                while self.is_refused(CollectionId(id)).await {
                    sleep(POLL).await;
                }
            }
        };
        if timeout(REOPEN_MAX, serving).await.is_err() {
            report
                .unchecked
                .push("a repaired collection is not served yet: see `holdfast status`".to_owned());
        }
        Ok(report)
    }

    pub(super) fn repairs_by_itself(&self) -> bool {
        self.started
            .lock()
            .as_ref()
            .is_none_or(|parts| parts.options.repair)
    }

    async fn is_refused(&self, id: CollectionId) -> bool {
        let flushed = self.queries.progress(id).await.err();
        let fresh = self.streams.fresh_segments(id.into()).await.err();
        flushed
            .iter()
            .chain(&fresh)
            .any(|failure| failure.code == Code::Corrupt)
    }
}

impl<'s> Pass<'s> {
    pub(super) fn new(scrub: &'s Scrub, request: ScrubRequest) -> Self {
        let parts = scrub.started.lock().clone();
        let is_quick = request.only_live && request.collections.is_empty();
        Self {
            scrub,
            known: parts
                .as_ref()
                .map(|parts| parts.findings.clone())
                .unwrap_or_default(),
            parts,
            first: Target {
                is_second: false,
                store: Arc::clone(&scrub.store),
                history: History::new(Arc::clone(&scrub.manifests)),
            },
            second: OnceCell::new(),
            locations: OnceCell::new(),
            rereads: AtomicU64::new(if is_quick { REREAD_BYTES } else { u64::MAX }),
            limit: Progress::new(None),
            limited_by: None,
            reads_new: true,
            skipped: AtomicU64::new(0),
            checkpoint: Mutex::default(),
            reads: Semaphore::new(READS),
            report: Mutex::default(),
            request,
        }
    }

    /// Sets how many already verified bytes a quick pass reads again.
    pub(crate) fn rereading(self, bytes: u64) -> Self {
        self.rereads.store(bytes, Relaxed);
        self
    }

    /// Limits the pass's read rate by `options`, which may be reloaded while the pass runs.
    pub(super) fn limited_by(mut self, options: ScrubOptions) -> Self {
        self.limited_by = Some(options);
        self
    }

    /// Makes the pass continue from a checkpoint, and store later ones.
    pub(super) fn resuming(self, from: Option<Checkpoint>) -> Self {
        *self.checkpoint.lock() = from.map(|it| (it, self.scrub.clock.monotonic()));
        self
    }

    pub(super) fn run(self) -> BoxFuture<'s, ScrubReport> {
        Box::pin(async move {
            let resumed_ms = self.checkpoint.lock().as_ref().map(|(it, _)| it.began_ms);
            let began_ms = resumed_ms.unwrap_or_else(|| self.scrub.clock.unix_ms());
            self.check_store(&self.first).await;
            if !self.request.only_live {
                match self.second().await {
                    Ok(Some(second)) => self.check_store(second).await,
                    Ok(None) => {}
                    Err(failure) => self
                        .report
                        .lock()
                        .unchecked
                        .push(format!("the second bucket: {failure}")),
                }
            }
            let report = std::mem::take(&mut *self.report.lock());
            if !self.request.only_live && report.unchecked.is_empty() {
                self.scrub.full_ms.store(began_ms, Relaxed);
                self.known.set_inherited(false);
                self.scrub
                    .note_clean(if self.known.has_any() { 0 } else { began_ms })
                    .await;
                tracing::info!(
                    objects = report.objects,
                    bytes = report.bytes,
                    damaged = report.findings.len(),
                    "scrub finished"
                );
            }
            report
        })
    }

    /// Runs all parts of the scrub on one store. Each part finds what the next one needs, but a
    /// part that fails does not stop the others.
    async fn check_store(&self, target: &Target) {
        let ScrubRequest {
            only_live,
            collections,
            ..
        } = &self.request;
        let began = self.scrub.clock.monotonic();
        let mut done = Vec::new();
        let mut imported = Vec::new();
        // A later checkpoint would cover what the failed part has not read.
        let stop_checkpoints = |_: &Failure| *self.checkpoint.lock() = None;
        if !only_live {
            done.push(("definitions", Box::pin(self.scrub_mirror(target)).await));
        }
        if target.is_second && !self.wait_until_open().await {
            let problem = "it does not follow this server: see `holdfast status`";
            done.push(("objects", Err(Failure::new(Code::Unavailable, problem))));
        } else {
            if !only_live {
                done.push(("history", Box::pin(self.scrub_history(target)).await));
                if !target.is_second {
                    done.push(("own backups", Box::pin(self.scrub_own_backups()).await));
                    done.push(("salvages", Box::pin(self.scrub_salvages()).await));
                }
                for channel in self.scrub.channels.now() {
                    let read = Box::pin(self.scrub_archive(target, channel, &mut imported)).await;
                    done.push(("archive", read.inspect_err(stop_checkpoints)));
                }
            } else if !collections.is_empty() || self.known.has_any() {
                // Known damage that this pass does not find again is forgotten, and may be in
                // imported files that no manifest names yet.
                done.push((
                    "archive",
                    Box::pin(self.unflushed_imports(&mut imported)).await,
                ));
            }
            done.push((
                "files",
                Box::pin(self.scrub_objects(target, &imported))
                    .await
                    .inspect_err(stop_checkpoints),
            ));
        }
        if !target.is_second && collections.is_empty() {
            done.push(("markers", Box::pin(self.scrub_markers(target)).await));
        }
        let place = if target.is_second {
            "second bucket"
        } else {
            "store"
        };
        let failed = done
            .into_iter()
            .filter_map(|(part, done)| Some(format!("the {part} in the {place}: {}", done.err()?)));
        let failed = Vec::from_iter(failed);
        let mut report = self.report.lock();
        if failed.is_empty() {
            let found = report
                .findings
                .iter()
                .filter(|it| it.in_second_bucket == target.is_second);
            let found: HashSet<&str> = found.map(|it| it.object.as_str()).collect();
            self.known.retain(|old| {
                !has_checked(&self.request, target.is_second, old)
                    || found.contains(old.object.as_str())
            });
            if *only_live && collections.is_empty() {
                let mut listed = self.scrub.listed.lock();
                *listed = (*listed).max(Some(began));
            }
        }
        report.unchecked.extend(failed);
    }

    /// Whether the request includes a collection.
    pub(super) fn covers(&self, id: CollectionId) -> bool {
        includes(&self.request, id.0)
    }

    /// Adds a finding to the report, and to what is known.
    pub(super) async fn note(&self, target: &Target, mut found: ScrubFinding) {
        if target.is_second {
            found.in_second_bucket = true;
            found.problem.insert_str(0, "in the second bucket: ");
        }
        if found.repair.is_none() && !self.known.has_any() {
            // Record the damage, so that the next coordinator scrubs again at once.
            self.scrub.note_clean(0).await;
        }
        self.known.note(&found);
        self.report.lock().findings.push(found);
    }

    /// Like [`Self::note`], for an object that reads of the present don't need.
    pub(super) async fn note_other(
        &self,
        target: &Target,
        object: String,
        problem: String,
        repair: Option<String>,
    ) {
        self.note(
            target,
            ScrubFinding {
                object,
                problem,
                repair,
                ..ScrubFinding::default()
            },
        )
        .await;
    }

    /// How far the second bucket is behind, if there is one.
    pub(super) fn second_status(&self) -> Option<Status> {
        self.parts.as_deref()?.second_bucket.status()
    }

    async fn wait_until_open(&self) -> bool {
        let opening = async {
            while !self
                .parts
                .as_deref()
                .is_some_and(|parts| parts.second_bucket.is_open())
            {
                sleep(POLL).await;
            }
        };
        timeout(ARRIVAL_MAX, opening).await.is_ok()
    }

    pub(super) async fn second(&self) -> Result<Option<&Target>, Failure> {
        let opened = self.second.get_or_init(|| self.open_second()).await;
        opened.as_ref().map(Option::as_ref).map_err(Failure::clone)
    }

    async fn open_second(&self) -> Result<Option<Target>, Failure> {
        let (Some(parts), Some(_)) = (self.parts.as_deref(), self.second_status()) else {
            return Ok(None);
        };
        let claiming = async {
            loop {
                match parts.second_bucket.store().await.transpose() {
                    Some(store) => return store,
                    None => sleep(POLL).await,
                }
            }
        };
        let silent = |_| Failure::new(Code::Unavailable, "it can't be used: see `holdfast status`");
        let store = timeout(STORE_WAIT, claiming).await.map_err(silent)??;
        let manifests = self.scrub.manifests.in_store(Arc::clone(&store));
        Ok(Some(Target {
            is_second: true,
            store,
            history: History::new(Arc::new(manifests)),
        }))
    }

    /// Returns the second bucket if `target` is the main store, and vice versa, with its name.
    pub(super) async fn other(&self, target: &Target) -> Option<(&Target, &'static str)> {
        if target.is_second {
            Some((&self.first, "the store"))
        } else {
            Some((self.second().await.ok()??, "the second bucket"))
        }
    }

    /// Like [`Self::other`], but only if both stores have the same history. Used for objects
    /// without a hash to verify.
    pub(super) async fn other_in_step(&self, target: &Target) -> Option<(&Target, &'static str)> {
        self.other(target).await.filter(|_| {
            self.parts
                .as_deref()
                .is_some_and(|parts| parts.second_bucket.is_open())
        })
    }
}

impl Throttle for Pass<'_> {
    fn acquire(&self, bytes: u64) -> BoxFuture<'_, ()> {
        self.report.lock().bytes += bytes;
        counter!("holdfast_scrub_read_bytes_total").increment(bytes);
        let rate = match &self.limited_by {
            Some(options) => options.rate_for(self.first.store.space().stored_bytes()),
            None => self.request.bytes_per_second,
        };
        self.limit.set_limit(Some(rate).filter(|rate| *rate > 0));
        self.limit.acquire(bytes)
    }
}

fn includes(request: &ScrubRequest, collection: i64) -> bool {
    request.collections.is_empty() || request.collections.contains(&collection)
}

/// Whether a complete pass over one store has looked at the object of an earlier finding, and so
/// would have found its damage again.
fn has_checked(request: &ScrubRequest, is_second: bool, old: &ScrubFinding) -> bool {
    let mut collections = old.collections.iter();
    old.in_second_bucket == is_second
        && (!request.only_live || collections.any(|id| includes(request, *id)))
}

/// The collections that had damage, and have none left.
fn fully_repaired(findings: &[ScrubFinding]) -> BTreeSet<i64> {
    let ids = |is_repaired: bool| -> BTreeSet<i64> {
        let found = findings
            .iter()
            .filter(|it| it.repair.is_some() == is_repaired);
        found
            .flat_map(|it| it.collections.iter().copied())
            .collect()
    };
    &ids(true) - &ids(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damage(collections: &[i64]) -> ScrubFinding {
        ScrubFinding {
            collections: collections.to_vec(),
            ..ScrubFinding::default()
        }
    }

    #[test]
    fn known_damage_is_forgotten_only_by_a_pass_that_has_looked_at_it() {
        let full = ScrubRequest::default;
        let quick = |collections: &[i64]| ScrubRequest {
            only_live: true,
            collections: collections.to_vec(),
            ..full()
        };
        // The case, the request, whether it was in the second bucket, the damage, and the answer.
        let rows = [
            ("a full pass, the history", full(), false, damage(&[]), true),
            ("the other store", full(), true, damage(&[1]), false),
            (
                "a quick pass, the history",
                quick(&[]),
                false,
                damage(&[]),
                false,
            ),
            (
                "a quick pass, a file",
                quick(&[]),
                false,
                damage(&[1]),
                true,
            ),
            (
                "another collection",
                quick(&[2]),
                false,
                damage(&[1]),
                false,
            ),
            ("a shared file", quick(&[2]), false, damage(&[1, 2]), true),
        ];
        for (name, request, is_second, old, expected) in rows {
            assert_eq!(has_checked(&request, is_second, &old), expected, "{name}");
        }
    }

    #[test]
    fn a_scrub_does_not_wait_for_a_collection_that_is_still_damaged() {
        let repaired = ScrubFinding {
            repair: Some("copied".to_owned()),
            ..damage(&[1, 2])
        };
        assert_eq!(
            fully_repaired(&[repaired, damage(&[2, 3])]),
            BTreeSet::from([1])
        );
    }
}
