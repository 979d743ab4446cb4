//! Writes previously stored rows again, under the collection's current definition.

use std::{collections::HashMap, sync::Arc};

use arrow_array::ArrayRef;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::WritePart;
use holdfast_segment::CancelOnDrop;
use holdfast_types::{Failure, FieldId, PartitionId};

use super::{
    row_router::RowRouter,
    rows::{absent_column, batch},
};
use crate::Proxy;

impl Proxy {
    /// The write that stores rows with these columns in `partition`, or where their partition key
    /// says. Other fields get their default or null, and local functions compute theirs.
    ///
    /// # Errors
    /// `InvalidArgument` if a required value is missing.
    pub async fn parts_of_stored(
        &self,
        meta: &Arc<CollectionMeta>,
        partition: PartitionId,
        columns: HashMap<FieldId, ArrayRef>,
    ) -> Result<Vec<WritePart>, Failure> {
        let router = match meta.schema.partition_key() {
            Some(_) => RowRouter::of(meta, "")?,
            None => RowRouter::One(partition),
        };
        let meta = Arc::clone(meta);
        let waiting = CancelOnDrop::new();
        let cancel = waiting.flag();
        let work = move || {
            let count = columns.values().next().map_or(0, |column| column.len());
            let rows = batch(&meta.schema, &cancel, |field| {
                match columns.get(&field.id) {
                    Some(column) if field.nullable || column.null_count() == 0 => {
                        Ok(Arc::clone(column))
                    }
                    Some(_) => Err(Failure::invalid(format!(
                        "field {}: it is not nullable, and some rows have no value",
                        field.name
                    ))),
                    None => absent_column(field, count),
                }
            })?;
            router.parts(&meta, rows)
        };
        self.pool.run(work).await?
    }
}
