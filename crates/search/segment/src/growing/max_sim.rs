//! Searches a growing segment by lists of vectors: every allowed row is compared.

use std::time::Duration;

use holdfast_index::{Cancel, ListQuery, Neighbor};
use holdfast_types::FieldSchema;

use super::GrowingSegment;
use crate::{
    Hit, Method, SearchSpec, SearchWork, SegmentError,
    max_sim::{ListColumn, nearest_of},
};

impl GrowingSegment {
    /// Like [`Self::search_explained`], for a `MAX_SIM` metric and the field of `spec`.
    pub(super) fn search_lists(
        &self,
        spec: &SearchSpec,
        field: &FieldSchema,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
        let chunks = self.snapshot();
        let allowed = self.allowed_by_search(&chunks, spec, cancel)?;
        let mut searched = Vec::with_capacity(allowed.len());
        for (chunk, bits) in &allowed {
            // If the field was added after these rows, none of them has a vector.
            if let Some(vectors) = chunk.vectors(spec.field) {
                let column = ListColumn::of(vectors)?;
                searched.push((chunk.base() as u32, column, column.filled(bits.ones())));
            }
        }
        let vectors: usize = searched.iter().map(|(_, of, rows)| of.count(rows)).sum();
        let mut answers = Vec::with_capacity(spec.queries.len());
        let mut distances = 0;
        for list in spec.queries.iter() {
            let query = ListQuery::new(list, field.dim.unwrap_or(0) as usize, spec.metric);
            let mut found = Vec::new();
            for (base, column, rows) in &searched {
                let near = column.nearest(&query, rows, spec.top_k, cancel)?;
                found.extend(near.into_iter().map(|n| Neighbor {
                    row: n.row + base,
                    ..n
                }));
            }
            let found = nearest_of(found, spec.top_k).into_iter();
            answers.push(self.hits(&chunks, found.map(|n| (n, None)).collect())?);
            distances += (vectors * query.vectors().len()) as u64;
        }
        let work = SearchWork {
            segment: self.id,
            is_growing: true,
            method: match vectors {
                0 => Method::Skipped,
                _ => Method::ExactScan,
            },
            rows: chunks.iter().map(|chunk| chunk.len() as u64).sum(),
            passed: searched.iter().map(|(.., rows)| rows.len() as u64).sum(),
            distances,
            time: Duration::ZERO,
        };
        Ok((answers, work))
    }
}
