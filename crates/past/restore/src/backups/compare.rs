//! Compares what nodes answer for a restored collection with the rows in its files.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    placement::SegmentFilter,
    read::{NodeQuery, ReadView, ShardView},
};
use holdfast_runtime::CpuPool;
use holdfast_scan::{Query, open_any_size};
use holdfast_segment::{QuerySpec, SealedSegment};
use holdfast_storage::Manifest;
use holdfast_types::{Failure, FieldId, Pk, Timestamp};

use super::Backups;

/// Rows compared per batch, unless they are large.
const PAGE_ROWS: usize = 10_000;
const PAGE_BYTES: u64 = 8 << 20;

/// The number of rows that are equal, or the first difference.
type Compared = Result<u64, String>;

impl Backups {
    /// Reads all rows of a collection at `at`, from the query-nodes and from its files, and compares
    /// every value. Nothing may write to it.
    ///
    /// # Errors
    /// `Conflict` if the nodes have replaced the version that is read: compare again. `Corrupt`; or a
    /// node or a store is unreachable.
    pub(super) async fn compare_rows(
        &self,
        meta: &CollectionMeta,
        at: Timestamp,
    ) -> Result<Compared, Failure> {
        // Use a separate pool, so that searches are not slowed down.
        let pool = CpuPool::new(1).map_err(|e| Failure::internal(e.to_string()))?;
        let mut rows = 0;
        for manifest in self.coordinator.get()?.manifests_of(meta).await? {
            match self.compare_shard(meta, &manifest, at, &pool).await? {
                Ok(equal) => rows += equal,
                Err(difference) => return Ok(Err(difference)),
            }
        }
        Ok(Ok(rows))
    }

    async fn compare_shard(
        &self,
        meta: &CollectionMeta,
        manifest: &Manifest,
        at: Timestamp,
        pool: &CpuPool,
    ) -> Result<Compared, Failure> {
        let mut segments = Vec::with_capacity(manifest.segments.len());
        for entry in &manifest.segments {
            let opened = open_any_size(&self.store, pool, entry, meta);
            segments.push(opened.await?);
        }
        let shard = ShardView {
            shard: manifest.shard.index,
            version: manifest.version,
            lsn: manifest.covers_lsn,
        };
        let view = ReadView {
            collection: meta.id,
            shards: Arc::new([shard]),
            partitions: None,
            allows_standby: false,
            namespace: None,
        };
        let mut rows = 0;
        let mut after = None;
        loop {
            let spec = page(meta, at, after.clone(), PAGE_ROWS);
            let served = self.queries.query(NodeQuery {
                view: view.clone(),
                segment_filter: SegmentFilter::default(),
                spec: Arc::new(spec),
                bytes_max: Some(PAGE_BYTES),
            });
            let served = served.await?;
            // Read at least one stored row, so that a wrongly empty answer is noticed.
            let limit = served.len().max(1);
            let stored = self.stored_rows(meta, page(meta, at, after, limit), &segments, pool);
            let stored = stored.await?;
            if served.batch.columns() != stored.batch.columns() {
                return Ok(Err(format!(
                    "the rows of shard {} that a query returns after row {rows} are not those in the files",
                    manifest.shard.index
                )));
            }
            rows += served.len() as u64;
            after = served.last_key()?;
            if served.is_empty() {
                return Ok(Ok(rows));
            }
        }
    }

    async fn stored_rows(
        &self,
        meta: &CollectionMeta,
        spec: QuerySpec,
        segments: &[Arc<SealedSegment>],
        pool: &CpuPool,
    ) -> Result<holdfast_segment::Rows, Failure> {
        let query = Query {
            spec: Arc::new(spec),
            schema: Arc::clone(&meta.schema),
            bytes_max: None,
            budget: Arc::clone(&self.budget),
        };
        query.run(pool, segments.to_vec()).await
    }
}

/// Builds the query for all fields of the next `rows` rows after the key `after`.
fn page(meta: &CollectionMeta, at: Timestamp, after: Option<Pk>, rows: usize) -> QuerySpec {
    let fields: Vec<FieldId> = meta.schema.fields.iter().map(|field| field.id).collect();
    QuerySpec {
        filter: None,
        keys: None,
        fields,
        limit: Some(rows),
        after,
        at,
        ttl_before: None,
        one_per_namespace: false,
    }
}
