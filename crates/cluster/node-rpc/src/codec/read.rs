//! Wire conversions for searches, queries, fetches and their views.

use std::sync::Arc;

use holdfast_expr::Predicate;
use holdfast_index::{DistanceRange, SparseScoring};
use holdfast_node_api::{
    placement::{Candidate, Choice, Placement, SegmentFilter},
    read::{NodeFetch, NodeQuery, NodeSearch, NodeTerms, ReadView, ShardView},
};
use holdfast_proto::internal::node as pb;
use holdfast_segment::{
    Explanation, GroupBy, MaxSimParams, QuerySpec, SearchParams, SearchSpec, TermSpec,
    TermStatistics,
};
use holdfast_types::{
    CollectionId, Failure, FieldId, Lsn, ManifestVersion, MinHashParams, Namespace, PartitionId,
    SegmentId, Timestamp,
    limits::{MAX_LARGE_TOP_K, MAX_NQ},
};

use super::{
    Malformed, WireMessage, filter, list, list_to_wire, optional, present, required, size, ttl,
    vectors::{
        bound_from_wire, bound_to_wire, metric_from_wire, metric_to_wire, vector_from_wire,
        vector_to_wire,
    },
};

impl WireMessage for NodeSearch {
    type Wire = pb::SearchRequest;

    fn into_wire(self) -> Result<pb::SearchRequest, Failure> {
        let Self {
            view,
            segment_filter,
            spec,
        } = self;
        Ok(pb::SearchRequest {
            view: Some(view.into_wire()?),
            segment_filter: Some(segment_filter.into_wire()?),
            spec: Some(search_to_wire(&spec)?),
        })
    }

    fn from_wire(wire: pb::SearchRequest) -> Result<Self, Malformed> {
        let pb::SearchRequest {
            view,
            segment_filter,
            spec,
        } = wire;
        let spec = search_from_wire(present("spec", spec)?).map_err(|e| e.within("spec"))?;
        Ok(Self {
            view: required("view", view)?,
            segment_filter: required("segment_filter", segment_filter)?,
            spec: Arc::new(spec),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.view.collection)
    }

    fn explanation(&self) -> Option<Explanation> {
        self.spec.explain.clone()
    }
}

impl WireMessage for NodeQuery {
    type Wire = pb::QueryRequest;

    fn into_wire(self) -> Result<pb::QueryRequest, Failure> {
        let Self {
            view,
            segment_filter,
            spec,
            bytes_max,
        } = self;
        Ok(pb::QueryRequest {
            view: Some(view.into_wire()?),
            segment_filter: Some(segment_filter.into_wire()?),
            spec: Some(query_to_wire(&spec)?),
            bytes_max,
        })
    }

    fn from_wire(wire: pb::QueryRequest) -> Result<Self, Malformed> {
        let pb::QueryRequest {
            view,
            segment_filter,
            spec,
            bytes_max,
        } = wire;
        let spec = query_from_wire(present("spec", spec)?).map_err(|e| e.within("spec"))?;
        Ok(Self {
            view: required("view", view)?,
            segment_filter: required("segment_filter", segment_filter)?,
            spec: Arc::new(spec),
            bytes_max,
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.view.collection)
    }
}

impl WireMessage for NodeTerms {
    type Wire = pb::TermsRequest;

    fn into_wire(self) -> Result<pb::TermsRequest, Failure> {
        let Self {
            view,
            segment_filter,
            spec,
        } = self;
        let TermSpec {
            field,
            terms,
            at,
            ttl_before,
        } = &*spec;
        Ok(pb::TermsRequest {
            view: Some(view.into_wire()?),
            segment_filter: Some(segment_filter.into_wire()?),
            field: field.0,
            terms: terms.to_vec(),
            at: at.0,
            ttl_before: ttl::written(*ttl_before),
            ttl_field: ttl::field(*ttl_before),
        })
    }

    fn from_wire(wire: pb::TermsRequest) -> Result<Self, Malformed> {
        let pb::TermsRequest {
            view,
            segment_filter,
            field,
            terms,
            at,
            ttl_before,
            ttl_field,
        } = wire;
        if !terms.is_sorted_by(|a, b| a < b) {
            return Err(Malformed::new("terms", "they do not ascend"));
        }
        Ok(Self {
            view: required("view", view)?,
            segment_filter: required("segment_filter", segment_filter)?,
            spec: Arc::new(TermSpec {
                field: FieldId(field),
                terms: terms.into(),
                at: Timestamp(at),
                ttl_before: ttl::from_wire(ttl_before, ttl_field),
            }),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.view.collection)
    }
}

impl WireMessage for TermStatistics {
    type Wire = pb::TermStatistics;

    fn into_wire(self) -> Result<pb::TermStatistics, Failure> {
        let Self {
            rows,
            total_length,
            rows_with,
        } = self;
        Ok(pb::TermStatistics {
            rows,
            total_length,
            rows_with,
        })
    }

    fn from_wire(wire: pb::TermStatistics) -> Result<Self, Malformed> {
        let pb::TermStatistics {
            rows,
            total_length,
            rows_with,
        } = wire;
        Ok(Self {
            rows,
            total_length,
            rows_with,
        })
    }
}

impl WireMessage for NodeFetch {
    type Wire = pb::FetchRequest;

    fn into_wire(self) -> Result<pb::FetchRequest, Failure> {
        let Self {
            view,
            rows,
            fields,
            at,
        } = self;
        Ok(pb::FetchRequest {
            view: Some(view.into_wire()?),
            rows: Some(rows.into_wire()?),
            fields: fields.into_iter().map(|f| f.0).collect(),
            at: (at != Timestamp::MAX).then_some(at.0),
        })
    }

    fn from_wire(wire: pb::FetchRequest) -> Result<Self, Malformed> {
        let pb::FetchRequest {
            view,
            rows,
            fields,
            at,
        } = wire;
        Ok(Self {
            view: required("view", view)?,
            rows: required("rows", rows)?,
            fields: fields.into_iter().map(FieldId).collect(),
            at: at.map_or(Timestamp::MAX, Timestamp),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        Some(self.view.collection)
    }
}

pub(super) fn namespace_from_wire(name: Option<&str>) -> Result<Option<Namespace>, Malformed> {
    name.map(Namespace::new)
        .transpose()
        .map_err(|failure| Malformed::new("namespace", failure.to_string()))
}

impl WireMessage for ReadView {
    type Wire = pb::ReadView;

    fn into_wire(self) -> Result<pb::ReadView, Failure> {
        let Self {
            collection,
            shards,
            partitions,
            namespace,
            allows_standby,
        } = self;
        let shard = |view: &ShardView| {
            let ShardView {
                shard,
                version,
                lsn,
            } = *view;
            pb::ShardView {
                shard,
                version: version.0,
                lsn: lsn.0,
            }
        };
        Ok(pb::ReadView {
            allows_standby,
            namespace: namespace.map(|it| it.name().to_owned()),
            collection: collection.0,
            shards: shards.iter().map(shard).collect(),
            partitions: partitions.map(|only| pb::Partitions {
                ids: only.iter().map(|p| p.0).collect(),
            }),
        })
    }

    fn from_wire(wire: pb::ReadView) -> Result<Self, Malformed> {
        let pb::ReadView {
            collection,
            shards,
            partitions,
            namespace,
            allows_standby,
        } = wire;
        let shard = |view| {
            let pb::ShardView {
                shard,
                version,
                lsn,
            } = view;
            ShardView {
                shard,
                version: ManifestVersion(version),
                lsn: Lsn(lsn),
            }
        };
        Ok(Self {
            namespace: namespace_from_wire(namespace.as_deref())?,
            collection: CollectionId(collection),
            shards: shards.into_iter().map(shard).collect(),
            partitions: partitions
                .map(|pb::Partitions { ids }| ids.into_iter().map(PartitionId).collect()),
            allows_standby,
        })
    }
}

impl WireMessage for SegmentFilter {
    type Wire = pb::SegmentFilter;

    fn into_wire(self) -> Result<pb::SegmentFilter, Failure> {
        Ok(pb::SegmentFilter {
            choices: list_to_wire(self.choices)?,
            only: self.only.iter().map(|id| id.0).collect(),
        })
    }

    fn from_wire(wire: pb::SegmentFilter) -> Result<Self, Malformed> {
        let pb::SegmentFilter { choices, only } = wire;
        Ok(Self {
            choices: list("choices", choices)?,
            only: only.into_iter().map(SegmentId).collect(),
        })
    }
}

impl WireMessage for Choice {
    type Wire = pb::Choice;

    fn into_wire(self) -> Result<pb::Choice, Failure> {
        let Self {
            placement:
                Placement {
                    candidates,
                    copies,
                    placed,
                },
            turn,
            chosen,
        } = self;
        let number = |node: &Arc<str>| {
            let candidate = candidates
                .iter()
                .position(|candidate| candidate.node == *node)?;
            u32::try_from(candidate).ok()
        };
        let placed = placed.iter().map(|(segment, nodes)| pb::PlacedSegment {
            segment: segment.0,
            candidates: nodes.iter().filter_map(number).collect(),
        });
        let placed = placed
            .filter(|placed| !placed.candidates.is_empty())
            .collect();
        let candidate = |candidate: &Candidate| {
            let Candidate { node, zone, weight } = candidate;
            pb::Candidate {
                node: node.to_string(),
                zone: zone.to_string(),
                weight: *weight,
            }
        };
        Ok(pb::Choice {
            candidates: candidates.iter().map(candidate).collect(),
            copies: copies as u64,
            turn,
            chosen: chosen.to_string(),
            placed,
        })
    }

    fn from_wire(wire: pb::Choice) -> Result<Self, Malformed> {
        let pb::Choice {
            candidates,
            copies,
            turn,
            chosen,
            placed,
        } = wire;
        let candidate = |candidate| {
            let pb::Candidate { node, zone, weight } = candidate;
            if !(weight.is_finite() && weight > 0.0) {
                return Err(Malformed::new("candidates.weight", format!("{weight}")));
            }
            Ok(Candidate {
                node: node.into(),
                zone: zone.into(),
                weight,
            })
        };
        let candidates: Arc<[Candidate]> = candidates
            .into_iter()
            .map(candidate)
            .collect::<Result<_, _>>()?;
        let node = |candidate: u32| {
            let candidate = candidates.get(candidate as usize);
            let candidate = candidate
                .ok_or_else(|| Malformed::new("placed.candidates", "there is no such candidate"));
            candidate.map(|candidate| Arc::clone(&candidate.node))
        };
        let placed = placed.into_iter().map(|wire| {
            let pb::PlacedSegment {
                segment,
                candidates,
            } = wire;
            let nodes: Result<_, Malformed> = candidates.into_iter().map(node).collect();
            nodes.map(|nodes| (SegmentId(segment), nodes))
        });
        let placed = placed.collect::<Result<_, _>>()?;
        Ok(Self {
            placement: Placement {
                copies: size("copies", copies)?,
                placed: Arc::new(placed),
                candidates,
            },
            turn,
            chosen: chosen.into(),
        })
    }
}

fn search_to_wire(spec: &SearchSpec) -> Result<pb::SearchSpec, Failure> {
    let SearchSpec {
        field,
        metric,
        queries,
        top_k,
        params:
            SearchParams {
                ef,
                nprobe,
                recall,
                drop_ratio_search,
                exact,
                visits_all,
                is_part,
                scoring,
                minhash,
                max_sim,
            },
        within: DistanceRange { from, to },
        filter,
        group_by,
        at,
        ttl_before,
        explain,
    } = spec;
    Ok(pb::SearchSpec {
        explain: explain.is_some(),
        field: field.0,
        metric: metric_to_wire(*metric).into(),
        queries: queries.iter().map(vector_to_wire).collect(),
        top_k: *top_k as u64,
        ef: ef.map(|ef| ef as u64),
        nprobe: nprobe.map(|n| n as u64),
        recall: *recall,
        drop_ratio_search: *drop_ratio_search,
        exact: *exact,
        visits_all: *visits_all,
        is_part: *is_part,
        ann_ratio: max_sim.ann_ratio,
        candidates: max_sim.candidates.map(|n| n as u64),
        minhash: minhash.map(|m| pb::MinHash {
            element_bits: m.element_bits,
            bands: m.bands,
        }),
        from: bound_to_wire(*from),
        to: bound_to_wire(*to),
        filter: filter.as_deref().map(filter::to_wire),
        group_by: group_by.clone().map(GroupBy::into_wire).transpose()?,
        at: at.0,
        ttl_before: ttl::written(*ttl_before),
        ttl_field: ttl::field(*ttl_before),
        bm25: match *scoring {
            SparseScoring::InnerProduct => None,
            SparseScoring::Bm25 {
                k1,
                b,
                average_length,
            } => Some(pb::Bm25Scoring {
                k1,
                b,
                average_length,
            }),
        },
    })
}

fn search_from_wire(wire: pb::SearchSpec) -> Result<SearchSpec, Malformed> {
    let pb::SearchSpec {
        field,
        metric,
        queries,
        top_k,
        ef,
        nprobe,
        recall,
        drop_ratio_search,
        exact,
        visits_all,
        is_part,
        from,
        to,
        filter,
        group_by,
        at,
        ttl_before,
        ttl_field,
        bm25,
        explain,
        minhash,
        ann_ratio,
        candidates,
    } = wire;
    // An iterator's search looks for one more hit than it returns.
    if top_k > MAX_LARGE_TOP_K + 1 {
        return Err(Malformed::new("top_k", format!("{top_k} is too many")));
    }
    if queries.len() > MAX_NQ {
        return Err(Malformed::new("queries", "too many"));
    }
    if recall.is_some_and(|recall| !(0.0..=1.0).contains(&recall)) {
        return Err(Malformed::new("recall", "not in 0..=1"));
    }
    if !(0.0..1.0).contains(&drop_ratio_search) {
        return Err(Malformed::new("drop_ratio_search", "not in 0..1"));
    }
    Ok(SearchSpec {
        explain: explain.then(Explanation::default),
        field: FieldId(field),
        metric: metric_from_wire(metric)?,
        queries: queries
            .into_iter()
            .map(vector_from_wire)
            .collect::<Result<_, _>>()?,
        top_k: size("top_k", top_k)?,
        params: SearchParams {
            ef: ef.map(|ef| size("ef", ef)).transpose()?,
            nprobe: nprobe.map(|n| size("nprobe", n)).transpose()?,
            recall,
            drop_ratio_search,
            exact,
            visits_all,
            is_part,
            max_sim: MaxSimParams {
                ann_ratio,
                candidates: candidates.map(|n| size("candidates", n)).transpose()?,
            },
            minhash: minhash.map(|m| MinHashParams {
                element_bits: m.element_bits,
                bands: m.bands,
            }),
            scoring: bm25.map_or(
                SparseScoring::InnerProduct,
                |pb::Bm25Scoring {
                     k1,
                     b,
                     average_length,
                 }| SparseScoring::Bm25 {
                    k1,
                    b,
                    average_length,
                },
            ),
        },
        within: DistanceRange {
            from: bound_from_wire("from", from)?,
            to: bound_from_wire("to", to)?,
        },
        filter: optional::<Predicate>("filter", filter)?.map(Arc::new),
        group_by: optional("group_by", group_by)?,
        at: Timestamp(at),
        ttl_before: ttl::from_wire(ttl_before, ttl_field),
    })
}

fn query_to_wire(spec: &QuerySpec) -> Result<pb::QuerySpec, Failure> {
    let QuerySpec {
        filter,
        keys,
        fields,
        limit,
        after,
        one_per_namespace,
        at,
        ttl_before,
    } = spec;
    Ok(pb::QuerySpec {
        one_per_namespace: *one_per_namespace,
        filter: filter.as_deref().map(filter::to_wire),
        keys: keys.clone().map(WireMessage::into_wire).transpose()?,
        fields: fields.iter().map(|f| f.0).collect(),
        limit: limit.map(|limit| limit as u64),
        after: after.clone().map(WireMessage::into_wire).transpose()?,
        at: at.0,
        ttl_before: ttl::written(*ttl_before),
        ttl_field: ttl::field(*ttl_before),
    })
}

fn query_from_wire(wire: pb::QuerySpec) -> Result<QuerySpec, Malformed> {
    let pb::QuerySpec {
        filter,
        keys,
        fields,
        limit,
        after,
        one_per_namespace,
        at,
        ttl_before,
        ttl_field,
    } = wire;
    Ok(QuerySpec {
        one_per_namespace,
        filter: optional::<Predicate>("filter", filter)?.map(Arc::new),
        keys: optional("keys", keys)?,
        fields: fields.into_iter().map(FieldId).collect(),
        limit: limit.map(|limit| size("limit", limit)).transpose()?,
        after: optional("after", after)?,
        at: Timestamp(at),
        ttl_before: ttl::from_wire(ttl_before, ttl_field),
    })
}
