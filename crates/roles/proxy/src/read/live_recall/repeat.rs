//! Repeats the chosen queries of a search, shows their recall in the metrics, and asks for a higher effort
//! if the target is missed.

use std::{collections::hash_map::Entry, sync::Arc, time::Duration};

use holdfast_node_api::coordinator::RaiseEffortRequest;
use holdfast_segment::{Explanation, Hit, Method, SearchSpec, SearchWork};
use holdfast_types::Failure;
use metrics::{counter, gauge};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};

use super::{
    Class,
    choice::IDENTIFYING_HITS,
    samples::{Conditions, Sample, Samples},
};
use crate::{
    Proxy,
    read::{recall::recall_of, target::Target, view::View},
};

/// A search or a call of the coordinator is given up after this time.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A query that is sampled.
pub(super) struct Chosen {
    /// The number of different queries that it stands for.
    pub(super) weight: f32,
    /// The hits that the client got.
    pub(super) found: Vec<Hit>,
}

/// The queries of one search that are sampled.
pub(super) struct Repeat {
    pub(super) proxy: Proxy,
    pub(super) view: View,
    pub(super) class: Class,
    pub(super) target: Target,
    /// The reference search for the chosen queries.
    pub(super) spec: SearchSpec,
    pub(super) chosen: Vec<Chosen>,
    /// The approximate CPU time that each query of the client's search took.
    pub(super) time_of_query: Duration,
    pub(super) _room: OwnedSemaphorePermit,
}

impl Repeat {
    pub(super) async fn run(self) {
        let samples = match timeout(WAIT_MAX, self.measure()).await {
            Ok(Ok(samples)) => samples,
            Ok(Err(failure)) => {
                return tracing::debug!(%failure, "could not repeat a search to measure its recall");
            }
            Err(_) => {
                self.note_time(WAIT_MAX);
                return tracing::debug!("repeating a search to measure its recall took too long");
            }
        };
        if let Some(effort) = self.keep(&samples) {
            self.raise_effort(effort).await;
        }
    }

    async fn measure(&self) -> Result<Vec<Sample>, Failure> {
        let explanation = Explanation::default();
        let spec = SearchSpec {
            explain: Some(explanation.clone()),
            ..self.spec.clone()
        };
        let best = self.view.search(&self.proxy, Arc::new(spec), false).await?;
        let work = explanation.segments();
        self.note_time(work.iter().map(|it| it.time).sum());
        // The exact answers of many small namespaces would hide what the indexes of a large one miss.
        // For `MAX_SIM`, the reference also scans segments that are large enough for their index.
        let is_exact = |it: &SearchWork| matches!(it.method, Method::ExactScan | Method::Skipped);
        if self.view.meta.schema.has_namespaces()
            && !self.spec.metric.is_max_sim()
            && work.iter().all(is_exact)
        {
            return Ok(Vec::new());
        }
        let sample = |(chosen, best): (&Chosen, &Vec<Hit>)| {
            let nearest = best.iter().take(IDENTIFYING_HITS);
            let keys =
                nearest.map(|hit| hit.pk.stable_hash() ^ u64::from(hit.element.unwrap_or(0)));
            Sample {
                query: keys.fold(0, u64::wrapping_add),
                weight: chosen.weight,
                recall: recall_of(&chosen.found, best),
                target: self.target.recall,
            }
        };
        Ok(self.chosen.iter().zip(&best).map(sample).collect())
    }

    /// Tells the chooser how long the reference search took.
    fn note_time(&self, took: Duration) {
        let of_queries = self.time_of_query * self.chosen.len() as u32;
        if !of_queries.is_zero() {
            let chooser = &self.proxy.live_recall.chooser;
            for _ in &self.chosen {
                chooser.note_cost(self.class, took.div_duration_f32(of_queries));
            }
        }
    }

    /// Adds samples to those of their class, and sets its metrics. Returns the effort to ask for, if any.
    fn keep(&self, new: &[Sample]) -> Option<f32> {
        let live = &self.proxy.live_recall;
        let catalog = self.proxy.snapshot();
        let meta = catalog.collection(self.class.collection)?;
        let conditions = Conditions {
            index: meta.indexes_on(self.class.field).next().map(|it| it.id),
            effort: meta.search_effort(),
        };
        // A search that began before the effort was changed says nothing about the new one.
        if new.is_empty() || conditions.effort.total_cmp(&self.target.effort).is_ne() {
            return None;
        }
        let mut all = live.samples.lock();
        if !all.contains_key(&self.class) {
            all.retain(|class, _| catalog.collection(class.collection).is_some());
        }
        let samples = match all.entry(self.class) {
            Entry::Occupied(known) if known.get().conditions == conditions => known.into_mut(),
            entry => {
                live.chooser.restart(self.class);
                entry.insert_entry(Samples::new(conditions)).into_mut()
            }
        };
        for sample in new {
            samples.add(*sample);
        }
        let field = meta.schema.field_by_id(self.class.field)?;
        let record = || self.record(&field.name, samples, new.len());
        self.proxy.collection_metrics.record(meta.id, record);
        // A standby site gets the effort of its primary.
        if self.class.is_fixed || !catalog.is_home_of(meta) {
            return None;
        }
        samples.propose_effort(self.proxy.clock.monotonic())
    }

    fn record(&self, field: &str, samples: &Samples, new: usize) {
        let class = self.class;
        let filtered = if class.is_filtered { "true" } else { "false" };
        let effort = if class.is_fixed { "fixed" } else { "target" };
        let recall = samples.mean(|it| it.recall);
        gauge!("holdfast_collection_recall", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(recall.value);
        gauge!("holdfast_collection_recall_error", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(recall.error);
        gauge!("holdfast_collection_recall_target", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(samples.mean(|it| it.target).value);
        gauge!("holdfast_collection_recall_correction", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(self.target.correction());
        counter!("holdfast_collection_recall_samples_total", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .increment(new as u64);
        if let Some(effort) = self.target.applied_effort() {
            gauge!("holdfast_collection_search_effort", "field" => field.to_owned(), "filtered" => filtered)
                .set(effort);
        }
    }

    async fn raise_effort(&self, effort: f32) {
        let collection = self.class.collection;
        let request = RaiseEffortRequest {
            collection: collection.0,
            from: self.target.effort,
            to: effort,
        };
        let outcome = timeout(WAIT_MAX, self.proxy.coordinator.raise_effort(&request)).await;
        if !matches!(outcome, Ok(Ok(()))) {
            tracing::warn!(%collection, ?outcome, "searches miss their recall target, and their effort could not be raised; this is tried again");
        }
    }
}
