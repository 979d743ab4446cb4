//! Output fields that arrive with the hits, which saves a search its second call to the nodes.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_node_api::read::HitLists;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::RowRef;
use holdfast_types::FieldId;
use parking_lot::Mutex;

use super::{output::Output, search::Search, view::View};
use crate::Proxy;

/// The largest output that is prefetched, going by the schema's maximum sizes. Larger outputs are
/// fetched in steps that fit into memory.
const BYTES_MAX: u64 = 8 << 20;

/// The fields that a search will need, and their values once a node has sent them.
#[derive(Debug)]
pub(super) struct Prefetch {
    fields: Vec<FieldId>,
    fetched: Mutex<Option<(Vec<RowRef>, RecordBatch, Reservation)>>,
}

impl View {
    /// Returns a view that fetches output fields together with the hits. `None` if the output may
    /// be too large, or if the proxy still reorders or skips the nodes' hits.
    pub(super) fn prefetching(&self, search: &Search, output: &Output) -> Option<Self> {
        let plan = &search.plan;
        let keeps_hits = plan.offset == 0
            && plan.iterator.is_none()
            && plan.order_by.is_none()
            && plan.group_by.as_ref().is_none_or(|by| by.group_size == 1)
            && search.boosts.is_none()
            && search.rescoring.is_none()
            && search.rerank.is_none()
            && search.aggregation.is_none();
        let rows = plan.limit.saturating_mul(search.queries()) as u64;
        let bytes = output.row_bytes_max(&self.meta.schema).saturating_mul(rows);
        (keeps_hits && (1..=BYTES_MAX).contains(&bytes)).then(|| {
            let mut view = self.clone();
            view.prefetch = Some(Arc::new(Prefetch {
                fields: output.fields.clone(),
                fetched: Mutex::default(),
            }));
            view
        })
    }

    /// A copy of the view that prefetches nothing, for a search whose hits may not be returned.
    pub(super) fn without_fields(&self) -> Self {
        let mut view = self.clone();
        view.prefetch = None;
        view
    }
}

impl Prefetch {
    pub(super) fn fields(&self) -> Vec<FieldId> {
        self.fields.clone()
    }

    pub(super) fn keep(&self, proxy: &Proxy, hits: &HitLists, values: RecordBatch) {
        let rows = hits.iter().flatten().map(|hit| hit.row).collect();
        let bytes = (values.get_array_memory_size() as u64).min(BYTES_MAX);
        let memory = proxy.budget.charge(MemoryKind::Query, bytes);
        *self.fetched.lock() = Some((rows, values, memory));
    }

    /// Takes the prefetched values, if they are for exactly these rows and fields.
    pub(super) fn take(&self, rows: &[RowRef], fields: &[FieldId]) -> Option<RecordBatch> {
        let mut fetched = self.fetched.lock();
        let (_, values, _) =
            fetched.take_if(|(known, ..)| *known == rows && self.fields == fields)?;
        Some(values)
    }
}
