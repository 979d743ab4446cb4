//! Reports the progress of a long index build to the operator.

use std::time::Duration;

use holdfast_index::BuildProgress;
use holdfast_types::SegmentId;

/// Time between two log lines about one build.
const PERIOD: Duration = Duration::from_secs(30);

/// Waits for a build over a segment, and logs its progress meanwhile.
pub(crate) async fn logging<T>(
    build: impl Future<Output = T>,
    progress: &BuildProgress,
    segment: SegmentId,
    rows: u64,
) -> T {
    let log = || match progress.rows() {
        // Only graphs count their rows.
        0 => tracing::info!(%segment, rows, "still building an index"),
        rows_done => tracing::info!(%segment, rows, rows_done, "still building an index"),
    };
    reporting(build, log).await
}

/// Waits for `work`, and calls `report` once per period until it ends.
async fn reporting<T>(work: impl Future<Output = T>, mut report: impl FnMut()) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PERIOD, &mut work).await {
            Ok(done) => return done,
            Err(_) => report(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_long_work_is_reported() {
        for (time, expected) in [(PERIOD / 2, 0), (PERIOD * 7 / 2, 3)] {
            let mut reports = 0;
            let work = tokio::time::timeout(time, std::future::pending::<()>());
            assert!(reporting(work, || reports += 1).await.is_err());
            assert_eq!(reports, expected);
        }
    }
}
