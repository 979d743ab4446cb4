//! The answer to a search: its hits, and the work of each segment if that was asked for.

use std::time::Duration;

use holdfast_node_api::read::{HitLists, NodeSearch};
use holdfast_proto::internal::node as pb;
use holdfast_segment::{Explanation, Method, SearchWork};
use holdfast_types::{Failure, SegmentId};

use super::{Malformed, WireMessage, list, list_to_wire, present};

pub(crate) struct ExplainedHits {
    hits: HitLists,
    work: Vec<SearchWork>,
}

impl ExplainedHits {
    /// On the node: runs a search, and adds the work that it took.
    pub(crate) async fn answer<F>(
        search: NodeSearch,
        run: impl FnOnce(NodeSearch) -> F,
    ) -> Result<Self, Failure>
    where
        F: Future<Output = Result<HitLists, Failure>>,
    {
        let explain = search.spec.explain.clone();
        let hits = run(search).await?;
        let work = explain
            .as_ref()
            .map_or_else(Vec::new, Explanation::segments);
        Ok(Self { hits, work })
    }

    /// At the caller: sends a search, and adds the node's work to its explanation.
    pub(crate) async fn ask<F>(
        search: NodeSearch,
        send: impl FnOnce(NodeSearch) -> F,
    ) -> Result<HitLists, Failure>
    where
        F: Future<Output = Result<Self, Failure>>,
    {
        let explain = search.spec.explain.clone();
        let Self { hits, work } = send(search).await?;
        if let Some(explanation) = explain {
            work.into_iter().for_each(|work| explanation.add(work));
        }
        Ok(hits)
    }
}

impl WireMessage for ExplainedHits {
    type Wire = pb::Hits;

    fn into_wire(self) -> Result<pb::Hits, Failure> {
        Ok(pb::Hits {
            work: list_to_wire(self.work)?,
            ..self.hits.into_wire()?
        })
    }

    fn from_wire(mut wire: pb::Hits) -> Result<Self, Malformed> {
        Ok(Self {
            work: list::<SearchWork, _>("work", std::mem::take(&mut wire.work))?,
            hits: HitLists::from_wire(wire)?,
        })
    }
}

impl WireMessage for SearchWork {
    type Wire = pb::SearchWork;

    fn into_wire(self) -> Result<pb::SearchWork, Failure> {
        Ok(pb::SearchWork {
            segment: self.segment.0,
            is_growing: self.is_growing,
            method: self.method.name().to_owned(),
            rows: self.rows,
            passed: self.passed,
            distances: self.distances,
            nanoseconds: u64::try_from(self.time.as_nanos()).unwrap_or(u64::MAX),
        })
    }

    fn from_wire(wire: pb::SearchWork) -> Result<Self, Malformed> {
        let method = Method::ALL.into_iter().find(|m| m.name() == wire.method);
        Ok(Self {
            segment: SegmentId(wire.segment),
            is_growing: wire.is_growing,
            method: present("method", method)?,
            rows: wire.rows,
            passed: wire.passed,
            distances: wire.distances,
            time: Duration::from_nanos(wire.nanoseconds),
        })
    }
}
