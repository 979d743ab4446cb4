//! Wire conversions for searches that a single replica answers.

use arrow_array::RecordBatch;
use holdfast_node_api::{
    read::HitLists,
    replica::{ReplicaHits, ReplicaSearch},
};
use holdfast_proto::internal::node as pb;
use holdfast_segment::Explanation;
use holdfast_types::{CollectionId, Failure, FieldId};

use super::{Malformed, WireMessage, optional, present, required};

impl WireMessage for ReplicaSearch {
    type Wire = pb::ReplicaSearchRequest;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        let Self {
            search,
            with_fresh,
            fields,
        } = self;
        Ok(pb::ReplicaSearchRequest {
            search: Some(search.into_wire()?),
            with_fresh,
            fields: fields.into_iter().map(|field| field.0).collect(),
        })
    }

    fn from_wire(wire: Self::Wire) -> Result<Self, Malformed> {
        let pb::ReplicaSearchRequest {
            search,
            with_fresh,
            fields,
        } = wire;
        Ok(Self {
            search: required("search", search)?,
            with_fresh,
            fields: fields.into_iter().map(FieldId).collect(),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        self.search.only_collection()
    }

    fn explanation(&self) -> Option<Explanation> {
        self.search.explanation()
    }
}

impl WireMessage for ReplicaHits {
    type Wire = pb::ReplicaHits;

    fn into_wire(self) -> Result<Self::Wire, Failure> {
        self.into_answer(None)
    }

    fn from_wire(wire: Self::Wire) -> Result<Self, Malformed> {
        Self::from_answer(wire, None)
    }

    fn into_answer(self, explanation: Option<&Explanation>) -> Result<Self::Wire, Failure> {
        let Self {
            hits,
            has_fresh,
            fields,
            other_searches,
        } = self;
        Ok(pb::ReplicaHits {
            hits: Some(hits.into_answer(explanation)?),
            has_fresh,
            fields: fields.map(RecordBatch::into_wire).transpose()?,
            other_searches,
        })
    }

    fn from_answer(wire: Self::Wire, explanation: Option<&Explanation>) -> Result<Self, Malformed> {
        let pb::ReplicaHits {
            hits,
            has_fresh,
            fields,
            other_searches,
        } = wire;
        let hits = HitLists::from_answer(present("hits", hits)?, explanation);
        let hits = hits.map_err(|e| e.within("hits"))?;
        let fields: Option<RecordBatch> = optional("fields", fields)?;
        let count: usize = hits.iter().map(Vec::len).sum();
        if fields.as_ref().is_some_and(|rows| rows.num_rows() != count) {
            return Err(Malformed::new("fields", "not one row for each hit"));
        }
        Ok(Self {
            hits,
            has_fresh,
            fields,
            other_searches,
        })
    }
}
