//! Drops that are repeated because their answer was lost. The first attempt may have succeeded, and
//! the name may belong to something new by then.

use holdfast_node_api::coordinator::{DropTarget, RepeatDropRequest};
use holdfast_types::{Code, CollectionId, Failure};

use crate::CoordinatorService;

/// What a drop may remove.
#[derive(Clone, Copy)]
pub(crate) enum Droppable<'a> {
    /// Whatever has the name.
    Any,
    /// Only what the caller knew before its first attempt.
    Known(&'a RepeatDropRequest),
}

impl Droppable<'_> {
    /// Checks a collection, or one of its partitions or indexes.
    pub(crate) fn check(self, collection: CollectionId, part: Option<i64>) -> Result<(), Failure> {
        let Self::Known(known) = self else {
            return Ok(());
        };
        if known.collection == collection.0 && part.is_none_or(|id| known.parts.contains(&id)) {
            return Ok(());
        }
        Err(Failure::new(
            Code::InvalidArgument,
            "what has this name may have been created after the drop, and was left as it is",
        ))
    }
}

impl CoordinatorService {
    pub(crate) async fn repeat_drop(&self, request: &RepeatDropRequest) -> Result<(), Failure> {
        let (name, known) = (&request.name, Droppable::Known(request));
        match &request.target {
            Some(DropTarget::Whole(_)) => self.drop_collection_if(name, known).await,
            Some(DropTarget::Partition(partition)) => {
                self.drop_partition_if(name, partition, known).await
            }
            Some(DropTarget::Index(it)) => {
                self.drop_index_if(name, &it.field, &it.index, known).await
            }
            None => Err(Failure::invalid("the request names nothing to drop")),
        }
    }
}
