//! Calibrates the indexes of older releases in the background, one at a time, once they are searched.

use std::sync::Arc;

use holdfast_scan::{CancelOnDrop, check_intact};
use holdfast_segment::{SealedSegment, SearchSpec};
use holdfast_types::Failure;

use crate::node::Node;

impl Node {
    /// Starts calibrating those of a search's segments that need it, unless a calibration is
    /// already running.
    pub(crate) fn calibrate_later(
        self: &Arc<Self>,
        segments: &[Arc<SealedSegment>],
        spec: &SearchSpec,
    ) {
        let mut lacking = segments
            .iter()
            .filter(|it| it.needs_calibration(spec))
            .peekable();
        let turn = lacking
            .peek()
            .and_then(|_| Arc::clone(&self.calibrating).try_acquire_owned().ok());
        let Some(turn) = turn else { return };
        // A segment that waits may be closed meanwhile.
        let lacking: Vec<_> = lacking.map(Arc::downgrade).collect();
        let node = Arc::clone(self);
        let spec = SearchSpec {
            queries: Arc::new([]),
            ..spec.clone()
        };
        self.shutdown.spawn(async move {
            let _turn = turn;
            let stopping = node.shutdown.token();
            for segment in lacking {
                let Some(segment) = segment.upgrade() else {
                    continue;
                };
                let id = segment.id();
                match stopping
                    .run_until_cancelled(node.calibrate(segment, spec.clone()))
                    .await
                {
                    Some(Ok(())) => tracing::info!(segment = %id, "calibrated an index"),
                    Some(Err(error)) => {
                        tracing::warn!(segment = %id, %error, "could not calibrate an index");
                    }
                    None => return,
                }
            }
        });
    }

    async fn calibrate(
        &self,
        segment: Arc<SealedSegment>,
        spec: SearchSpec,
    ) -> Result<(), Failure> {
        let cancel = CancelOnDrop::new();
        let flag = cancel.flag();
        let job = move || {
            segment.calibrate(&spec, &flag)?;
            check_intact(&segment)
        };
        self.components.pool.run_parallel(job).await?
    }
}
