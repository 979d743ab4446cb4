//! Derives what index files lack, once the indexes are searched. That runs in the background, for one
//! index at a time. See [`SealedSegment::complete_index`].

use std::sync::Arc;

use holdfast_scan::{CancelOnDrop, check_intact, within_budget};
use holdfast_segment::{SealedSegment, SearchSpec};
use holdfast_types::{Code, Failure};

use crate::node::Node;

impl Node {
    /// Starts completing the indexes of a search's segments, unless others are being completed.
    pub(crate) fn complete_indexes_later(
        self: &Arc<Self>,
        segments: &[Arc<SealedSegment>],
        spec: &SearchSpec,
    ) {
        let mut lacking = segments
            .iter()
            .filter(|it| it.has_incomplete_index(spec))
            .peekable();
        let turn = lacking
            .peek()
            .and_then(|_| Arc::clone(&self.completing).try_acquire_owned().ok());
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
                    .run_until_cancelled(node.complete_index(segment, spec.clone()))
                    .await
                {
                    Some(Ok(())) => tracing::debug!(segment = %id, "completed an index"),
                    Some(Err(error)) if error.code == Code::DeadlineExceeded => {
                        tracing::debug!(segment = %id, "other work needs the memory that would complete an index");
                    }
                    Some(Err(error)) => {
                        tracing::warn!(segment = %id, %error, "could not derive the codes or blocks of an index");
                    }
                    None => return,
                }
            }
        });
    }

    async fn complete_index(
        &self,
        segment: Arc<SealedSegment>,
        spec: SearchSpec,
    ) -> Result<(), Failure> {
        let cancel = CancelOnDrop::new();
        let flag = within_budget(&self.components.pool, cancel.flag());
        let job = move || {
            segment.complete_index(&spec, &flag)?;
            check_intact(&segment)
        };
        self.components.pool.run_parallel(job).await?
    }
}
