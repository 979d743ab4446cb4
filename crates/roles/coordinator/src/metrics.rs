//! Metrics of the jobs that workers do for the coordinator.

use metrics::{counter, gauge};

/// The kind of a job.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Job {
    /// Building one index of one segment.
    Index,
    /// Merging segments.
    Merge,
}

impl Job {
    fn name(self) -> &'static str {
        match self {
            Self::Index => "index",
            Self::Merge => "merge",
        }
    }

    /// Sets the number of waiting and of running jobs.
    pub(crate) fn count(self, waiting: usize, running: usize) {
        gauge!("holdfast_coordinator_waiting_jobs", "job" => self.name()).set(waiting as f64);
        gauge!("holdfast_coordinator_running_jobs", "job" => self.name()).set(running as f64);
    }

    /// Counts a failed job. It is retried unless the failure is final.
    pub(crate) fn failed(self) {
        counter!("holdfast_coordinator_job_failures_total", "job" => self.name()).increment(1);
    }
}

/// Sets the age up to which merges keep dead rows.
pub(crate) fn dead_rows_kept(seconds: f64) {
    gauge!("holdfast_coordinator_dead_rows_kept_seconds").set(seconds);
}
