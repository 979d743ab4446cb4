//! Collects what the coordinator knows for the verdict: the state of the backups, the second bucket and the scrub.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, TryFutureExt};
use holdfast_access::Access;
use holdfast_backup::{RecoveryPlan, plan::named};
use holdfast_meta::{Catalog, CatalogSnapshot};
use holdfast_node_api::{
    StreamNode,
    coordinator::{CopiesReport, InspectCopiesRequest},
};
use holdfast_storage::{
    Manifests, Mirror, Store,
    metered::Meter,
    second_bucket::{CHANGED, Progress, awaits_renewal},
};
use holdfast_types::{Code, Failure, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::{Backups, inspections::StalledPlan, live::Live};
use crate::{
    locations::{SecondFolder, is_on_own_disk},
    plans::{StorePlan, plan_store},
};

/// How long the second bucket gets for a change that it may not have heard of yet.
const SETTLING: Duration = Duration::from_secs(1);
/// How long a caller waits for the inspection of a second bucket that has a problem, and so may not
/// answer at all. The inspection goes on afterwards, for the next caller.
const STALLED_WAIT_MAX: Duration = Duration::from_secs(4);

impl Backups {
    /// See [`holdfast_node_api::Coordinator::inspect_copies`].
    ///
    /// # Errors
    /// The coordinator is starting or stopping, or the metadata store fails.
    pub async fn inspect_copies(
        &self,
        request: &InspectCopiesRequest,
    ) -> Result<CopiesReport, Failure> {
        let (parts, scrubbed_ms) = self.scrub.last_full_pass()?;
        let live = Box::pin(self.live()).await;
        let (backups, second) = tokio::join!(
            Box::pin(self.inspect_backups(&live, request.is_fresh)),
            Box::pin(self.inspect_second_bucket(&parts.second_bucket, &live, request.is_fresh))
        );
        let is_second_bucket_on_own_disk = second.second_bucket_plan.is_some()
            && is_on_own_disk(&self.locations, parts.second_bucket.location()).await;
        Ok(CopiesReport {
            backups: backups?,
            is_second_bucket_on_own_disk,
            has_users: live.has_users(),
            damage: parts.findings.summary(1).1,
            unscrubbed_ms: self.clock.unix_ms().saturating_sub(scrubbed_ms),
            ..second
        })
    }

    /// Returns a report with the fields about the second bucket.
    async fn inspect_second_bucket(
        &self,
        second: &Progress,
        live: &Live,
        is_fresh: bool,
    ) -> CopiesReport {
        if second.status().is_some_and(|it| !it.problems.is_empty()) {
            return Box::pin(self.inspect_stalled(second, live, is_fresh)).await;
        }
        self.inspections.stalled_second_bucket.forget();
        let paced = &self.inspections.second_bucket;
        let inspected = if is_following(second) {
            let inspector = self.inspector_of(second);
            let inspect = move |meter| inspector.run(meter).boxed();
            paced.get(Vec::new(), is_fresh, inspect).await
        } else {
            None
        };
        let Some(mut report) = report_of_copier(second) else {
            return CopiesReport::default();
        };
        report.is_second_bucket_unchecked = inspected.is_none();
        match inspected.map(|it| (it.found, it.began)) {
            None => {}
            Some((Err(failure), _)) => {
                report.is_second_bucket_incomplete = failure.code == Code::Corrupt;
                report.second_bucket_problems.insert(0, failure.message);
            }
            Some((Ok(mut plan), listed)) => {
                // The plan has confirmed what the copier said then, and the copier has gone on.
                for (channel, copied) in second.copied() {
                    let last = plan.last_records.entry(channel).or_default();
                    *last = copied.max(*last);
                }
                let mut compared = live.compare(&plan, listed);
                // The same goes for the collections and users that are newer than the plan.
                compared.lacks.clear();
                report.second_bucket_plan = Some(compared);
            }
        }
        report
    }

    /// Returns the report about a second bucket whose copier has a problem. It has a plan if the
    /// bucket can still be recovered from, as when it is full.
    async fn inspect_stalled(
        &self,
        second: &Progress,
        live: &Live,
        is_fresh: bool,
    ) -> CopiesReport {
        let needs_operator = if second.is_open() {
            Some(false)
        } else {
            self.second_bucket_awaits_renewal(second.location())
                .await
                .ok()
        };
        let may_have_copy = needs_operator == Some(false) && second.was_own();
        let mut inspected = None;
        if may_have_copy {
            let inspector = self.inspector_of(second);
            let inspect = move |meter| inspector.run(meter).map_ok(StalledPlan).boxed();
            let paced = &self.inspections.stalled_second_bucket;
            let inspecting = paced.get(Vec::new(), is_fresh, inspect);
            inspected = timeout(STALLED_WAIT_MAX, inspecting).await.ok().flatten();
        }
        let Some(mut report) = report_of_copier(second) else {
            return CopiesReport::default();
        };
        report.second_bucket_awaits_renewal = needs_operator;
        match inspected.map(|it| (it.found, it.began)) {
            Some((Ok(StalledPlan(plan)), listed)) => {
                report.second_bucket_plan = Some(live.compare(&plan, listed));
            }
            // The copier's problem says why it is of no use, unless that has just ended.
            Some((Err(failure), _)) if failure.code != Code::Unavailable => {
                report.is_second_bucket_unchecked = report.second_bucket_problems.is_empty();
            }
            _ => {
                report.is_second_bucket_unchecked =
                    may_have_copy || report.second_bucket_problems.is_empty();
            }
        }
        report
    }

    /// Whether the second bucket is refused, or its folder has vanished.
    async fn second_bucket_awaits_renewal(&self, location: &str) -> Result<bool, Failure> {
        let meta = self.manifests.meta();
        let folder = SecondFolder::read(meta).await?;
        let has_vanished = folder.is_some_and(|it| it.has_vanished && it.is_at(location));
        Ok(has_vanished || awaits_renewal(meta, location).await?)
    }

    fn inspector_of(&self, second: &Progress) -> Inspector {
        Inspector {
            second: second.clone(),
            catalog: Arc::clone(&self.catalog),
            access: Arc::clone(&self.access),
            manifests: Arc::clone(&self.manifests),
            streams: Arc::clone(&self.streams),
        }
    }
}

/// A report with what the copier knows. `None` if there is no second bucket.
fn report_of_copier(second: &Progress) -> Option<CopiesReport> {
    let status = second.status()?;
    Some(CopiesReport {
        second_bucket_lag_ms: Some(u64::try_from(status.lag.as_millis()).unwrap_or(u64::MAX)),
        is_second_bucket_lag_unknown: status.is_lag_unknown,
        second_bucket_problems: status.problems,
        second_bucket_volatile_place: second.volatile_place().map(str::to_owned),
        ..CopiesReport::default()
    })
}

/// Whether the copier has opened the second bucket, and knows of no problem.
fn is_following(second: &Progress) -> bool {
    second.is_open() && second.status().is_some_and(|it| it.problems.is_empty())
}

/// One inspection of the second bucket, which may outlast its caller.
struct Inspector {
    second: Progress,
    catalog: Arc<Catalog>,
    access: Arc<Access>,
    manifests: Arc<Manifests>,
    streams: Arc<dyn StreamNode>,
}

impl Inspector {
    /// Plans a bootstrap from the second bucket. Fails unless it would give all that the copier has
    /// put there, and nothing else. An idle server writes nothing, and would not notice a change otherwise.
    async fn run(self, meter: Meter) -> Result<RecoveryPlan, Failure> {
        let began = Instant::now();
        let collections = self.catalog.snapshot();
        let users = self.access.export().await.ok();
        let mut is_settled = false;
        let failure = loop {
            let lag = self.second.status().unwrap_or_default().lag;
            // A copier that is behind need not have these definitions yet, and its lag says so.
            let is_compared = !is_settled || lag + SETTLING <= began.elapsed();
            let failure = match Box::pin(self.plan(&meter)).await {
                Err(failure) => failure,
                Ok(mut plan) => {
                    let missing = &mut plan.recovery.missing;
                    if is_compared {
                        missing.extend(self.lost_schemas(&collections, &plan.catalog));
                        if users.is_some()
                            && plan.users != users
                            && self.access.export().await.ok() == users
                        {
                            missing.push("catalog/ lacks changes of users or roles".to_owned());
                        }
                    }
                    match plan.recovery.problem() {
                        None if Box::pin(self.is_own(&plan.recovery, &meter)).await? => {
                            return Ok(plan.recovery);
                        }
                        None => {
                            self.second.report_loss();
                            Failure::new(Code::Unavailable, CHANGED)
                        }
                        Some(problem) => Failure::new(Code::Corrupt, problem)
                            .within("a bootstrap from it would be incomplete"),
                    }
                }
            };
            if is_settled || failure.code != Code::Corrupt {
                break failure;
            }
            // The copier writes and deletes meanwhile, so only what is missing twice is lost.
            is_settled = true;
            sleep(SETTLING).await;
        };
        if failure.code == Code::Corrupt && is_following(&self.second) {
            self.second.report_loss();
        }
        Err(failure)
    }

    /// Makes the plan, and compares it with the records that were copied before.
    async fn plan(&self, meter: &Meter) -> Result<StorePlan, Failure> {
        let copied = self.second.copied();
        let mut planned = None;
        if let Some(store) = self.second.store().await? {
            let mirror = Mirror::new(Arc::new(Store::without_cache(meter.view(store))));
            planned = Box::pin(plan_store(&mirror)).await?;
        }
        let Some(mut plan) = planned else {
            self.second.report_loss();
            return Err(Failure::new(
                Code::Unavailable,
                "it was emptied, or a server was bootstrapped from it; an emptied one is being filled again",
            ));
        };
        for (channel, last) in &plan.recovery.last_records {
            if let Some(copied) = copied.get(channel).filter(|copied| *copied > last) {
                let first = last.next();
                let lost = format!("it has lost records {first} to {copied} of channel {channel}");
                plan.recovery.missing.push(lost);
            }
        }
        let databases = Vec::from_iter(plan.catalog.databases().cloned());
        for database in databases {
            let Some(keyring) = plan.catalog.keyrings().of(database.id).cloned() else {
                continue;
            };
            match self.catalog.try_unwrap(&keyring).await {
                Err(locked) if locked.code == Code::Locked => {
                    let name = &database.name;
                    let problem = format!("on a new server, database {name} is locked: {locked}");
                    plan.recovery.missing.push(problem);
                }
                unwrapped => unwrapped?,
            }
        }
        Ok(plan)
    }

    /// Whether the second bucket, from which `plan` was made, has this server's label and no record
    /// that the logs lack. Equal positions alone say nothing, because another history uses them too.
    async fn is_own(&self, plan: &RecoveryPlan, meter: &Meter) -> Result<bool, Failure> {
        let copied = self.second.copied();
        for (channel, last) in &plan.last_records {
            // Manifests, and a put that is just ending, reach beyond the copied records.
            if *last > copied.get(channel).copied().unwrap_or_default() {
                let point = self.streams.point_of_channel(*channel, Timestamp::ZERO);
                if *last > point.await?.lsn {
                    return Ok(false);
                }
            }
        }
        let Some(store) = self.second.store().await? else {
            return Ok(false);
        };
        let store = Store::without_cache(meter.view(store));
        self.second
            .has_own_label(&store, self.manifests.meta())
            .await
    }

    /// Names the collections that have not changed since `before`, and that `copy` does not have as
    /// they are.
    fn lost_schemas(&self, before: &CatalogSnapshot, copy: &CatalogSnapshot) -> Option<String> {
        let now = self.catalog.snapshot();
        let lost = before.collections().filter(|meta| {
            now.collection(meta.id) == Some(*meta) && copy.collection(meta.id) != Some(*meta)
        });
        let names = Vec::from_iter(lost.map(|meta| meta.name.clone()));
        (!names.is_empty()).then(|| {
            let collections = named("collection", &names);
            format!("catalog/ lacks the present definition of {collections}")
        })
    }
}
