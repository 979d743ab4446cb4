//! Counts rows without those that are deleted, replaced or expired.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::{read::Guarantee, stream_node::count_shards};
use holdfast_segment::QuerySpec;
use holdfast_types::{Code, Failure, PartitionId};

use crate::{
    Proxy,
    read::view::{Scope, with_view},
    resolve,
};

impl Proxy {
    /// Counts the live rows of a collection or partition. The shard owners often know the count. If
    /// not, a loaded collection is queried if `may_query` allows it; otherwise the owners read its
    /// files. `None` if only a query could tell, as when rows expire.
    ///
    /// # Errors
    /// A node or the object store fails.
    pub async fn live_rows(
        &self,
        meta: &Arc<CollectionMeta>,
        partition: Option<PartitionId>,
        may_query: bool,
    ) -> Result<Option<u64>, Failure> {
        let can_query = may_query
            && meta.load.as_ref().is_some_and(|load| {
                load.partitions.is_empty() || partition.is_some_and(|id| load.serves(id))
            });
        let ttl_before = resolve::expired_before(self, meta);
        if ttl_before.is_none() {
            match count_shards(&*self.streams, meta.id, &meta.shards, partition, !can_query).await {
                Ok(None) => {}
                Err(failure) if failure.code == Code::Unsupported => {}
                counted => return counted,
            }
        }
        if !can_query {
            return Ok(None);
        }
        let scope = if meta.schema.has_namespaces() {
            Scope::AllNamespaces
        } else {
            Scope::from(partition.map(|id| Arc::<[PartitionId]>::from([id])))
        };
        let spec = |at| QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at,
            ttl_before,
            one_per_namespace: false,
        };
        let rows = with_view!(self, meta, scope, Guarantee::Strong, |view| view.count(
            self,
            spec(view.ts),
            false
        ))?;
        Ok(Some(rows))
    }
}
