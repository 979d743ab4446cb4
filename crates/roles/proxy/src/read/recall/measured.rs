//! The mean recall of recent samples, and the metrics that show it.

use metrics::{counter, gauge};

use super::class::{Labels, correction};

/// The approximate number of samples in the moving averages.
const WINDOW: f32 = 200.0;

/// Moving averages over the samples of the searches with the same [`Labels`].
#[derive(Default)]
pub(super) struct Measured {
    samples: f32,
    recall: f32,
    variance: f32,
    target: f32,
}

impl Measured {
    pub(super) fn add(&mut self, recall: f32, target: f32) {
        self.samples = (self.samples + 1.0).min(WINDOW);
        let difference = recall - self.recall;
        self.recall += difference / self.samples;
        self.variance += (difference * (recall - self.recall) - self.variance) / self.samples;
        self.target += (target - self.target) / self.samples;
    }

    /// Sets the metrics after `added` samples, whose kind of queries is now searched at `level`.
    pub(super) fn record(&self, labels: Labels, field: &str, added: usize, level: f32) {
        let filtered = if labels.is_filtered { "true" } else { "false" };
        let effort = if labels.is_fixed { "fixed" } else { "target" };
        gauge!("holdfast_collection_recall", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(self.recall);
        gauge!("holdfast_collection_recall_error", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set((self.variance.max(0.0) / self.samples).sqrt());
        gauge!("holdfast_collection_recall_target", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(self.target);
        gauge!("holdfast_collection_recall_correction", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .set(correction(level));
        counter!("holdfast_collection_recall_samples_total", "field" => field.to_owned(), "filtered" => filtered, "effort" => effort)
            .increment(added as u64);
        if !labels.is_fixed {
            gauge!("holdfast_collection_search_effort", "field" => field.to_owned(), "filtered" => filtered)
                .set(level.exp2());
        }
    }
}
