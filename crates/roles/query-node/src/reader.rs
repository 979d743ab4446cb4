//! Answers searches, queries and the other reads.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_node_api::{
    Reader,
    read::{
        HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, RowSet, SortedRows, TermStatistics,
    },
};
use holdfast_scan::{KeyScope, Summarizer};
use holdfast_segment::{Groups, QuerySpec, Summary, TermSpec, TopRows};
use holdfast_types::{Failure, Timestamp, TtlCutoff};

use crate::QueryNodeService;

/// Extends a cutoff for expired rows to those that a truncation has removed.
pub(crate) fn later(
    ttl_before: Option<TtlCutoff>,
    truncated: Option<Timestamp>,
) -> Option<TtlCutoff> {
    let TtlCutoff { written, field } = ttl_before.unwrap_or_default();
    TtlCutoff::new(written.max(truncated), field)
}

impl QueryNodeService {
    /// Accumulates the rows that match a query into `summary`, and converts it with `result`.
    async fn summarize<T: Summary, R: Send + 'static>(
        &self,
        query: NodeQuery,
        summary: T,
        result: fn(T) -> R,
    ) -> Result<R, Failure> {
        let view = &query.view;
        let share = &query.segment_filter;
        let spec = &query.spec;
        let meta = self.0.meta(view.collection)?;
        let components = &self.0.components;
        let mut total = Summarizer::new(summary, &meta.schema, &components.budget);
        let mut reading = self.0.read(view, share, spec.at, None).await?;
        reading
            .narrow(&KeyScope::of_query(spec, &meta.schema))
            .await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(QuerySpec {
                ttl_before: later(spec.ttl_before, truncated),
                ..QuerySpec::clone(spec)
            });
            total = total.with_rows(&components.pool, segments, &spec).await?;
        }
        total.finish(&components.pool, result).await
    }
}

#[async_trait]
impl Reader for QueryNodeService {
    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        let reading = self.0.read_for(&search).await?;
        let hits = self.0.search(reading, &search.spec).await?;
        if let Some(shard) = self.0.first_shard(search.view.collection) {
            shard
                .searches
                .lock()
                .add(self.0.components.clock.monotonic());
            if search.spec.params.recall.is_some() && !search.spec.params.exact {
                let queries = search.spec.queries.len() as u64;
                shard.searched_queries.fetch_add(queries, Relaxed);
            }
        }
        Ok(hits)
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let NodeQuery {
            view,
            segment_filter: share,
            spec,
            bytes_max,
        } = query;
        let meta = self.0.meta(view.collection)?;
        let mut parts = Vec::new();
        let mut reading = self.0.read(&view, &share, spec.at, None).await?;
        reading
            .narrow(&KeyScope::of_query(&spec, &reading.meta().schema))
            .await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let scan = holdfast_scan::Query {
                spec: Arc::new(QuerySpec {
                    ttl_before: later(spec.ttl_before, truncated),
                    ..QuerySpec::clone(&spec)
                }),
                schema: Arc::clone(&meta.schema),
                bytes_max,
                budget: Arc::clone(&self.0.components.budget),
            };
            parts.push(scan.run(&self.0.components.pool, segments).await?);
        }
        holdfast_segment::merge_rows(parts, spec.limit).map_err(Failure::from)
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        let NodeQuery {
            view,
            segment_filter: share,
            spec,
            bytes_max: _,
        } = query;
        let mut rows = 0;
        let mut reading = self.0.read(&view, &share, spec.at, None).await?;
        reading
            .narrow(&KeyScope::of_query(&spec, &reading.meta().schema))
            .await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(QuerySpec {
                ttl_before: later(spec.ttl_before, truncated),
                ..QuerySpec::clone(&spec)
            });
            rows += holdfast_scan::count(&self.0.components.pool, segments, &spec).await?;
        }
        Ok(rows)
    }

    async fn sort(&self, sort: NodeSort) -> Result<SortedRows, Failure> {
        let rows = TopRows::new(sort.keys, sort.query.spec.limit.unwrap_or(usize::MAX));
        self.summarize(sort.query, rows, TopRows::into_rows).await
    }

    async fn aggregate(&self, aggregate: NodeAggregate) -> Result<PartialGroups, Failure> {
        let NodeAggregate { query, spec } = aggregate;
        self.summarize(query, Groups::new(spec), Groups::into_groups)
            .await
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        let mut parts = Vec::new();
        let view = &terms.view;
        let share = &terms.segment_filter;
        let at = terms.spec.at;
        let field = terms.spec.field;
        let mut reading = self.0.read(view, share, at, Some(field)).await?;
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = Arc::new(TermSpec {
                ttl_before: later(terms.spec.ttl_before, truncated),
                ..TermSpec::clone(&terms.spec)
            });
            let pool = &self.0.components.pool;
            parts.push(holdfast_scan::term_statistics(pool, segments, &spec).await?);
        }
        terms.add_up(parts)
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let NodeFetch {
            view,
            rows,
            fields,
            at,
        } = fetch;
        let meta = self.0.meta(view.collection)?;
        let open = self.0.segments_of(&view, &rows, &meta).await?;
        let segments: HashMap<_, _> = open
            .iter()
            .map(|open| (open.entry.id, Arc::clone(&open.segment)))
            .collect();
        holdfast_scan::fetch(
            &self.0.components.pool,
            segments,
            rows,
            fields,
            at,
            Arc::clone(&meta.schema),
        )
        .await
    }
}
