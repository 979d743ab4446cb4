//! Reading like a proxy: one view, both kinds of node, merged results.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::{cast::AsArray, types::Int64Type};
use holdfast_index::{DistanceRange, QueryVector};
use holdfast_node_api::{
    Reader, StreamNode,
    placement::SegmentFilter,
    read::{Guarantee, NodeFetch, NodeQuery, NodeSearch, ReadView, ShardView},
};
use holdfast_segment::{Holder, QuerySpec, SearchParams, SearchSpec, merge_hits, merge_rows};
use holdfast_types::{Code, Failure, ManifestVersion, Metric, PkList, Timestamp, columns};

use crate::{rig::Nodes, rows};

/// About the maximum size of a row in bytes.
const ROW_BYTES: u64 = 128;

/// Whether the read can succeed with a new view.
fn can_retry(guarantee: Guarantee, failure: &Failure) -> bool {
    match failure.code {
        Code::Conflict => true,
        Code::SnapshotTooOld => !matches!(guarantee, Guarantee::Exactly(_)),
        _ => false,
    }
}

/// What one view showed, read in three ways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The timestamp of the view.
    pub ts: Timestamp,
    /// Key and version number of every row, from a query.
    pub rows: BTreeMap<i64, i64>,
    /// Number of rows, from a count.
    pub count: u64,
    /// Key and version number of every row, from an exact search and a fetch of its hits.
    pub hits: BTreeMap<i64, i64>,
}

impl Seen {
    /// Returns the timestamp and the rows, which query, count and search must agree on.
    ///
    /// # Panics
    /// If query, count and search differ.
    #[must_use]
    pub fn agreed(self) -> (Timestamp, BTreeMap<i64, i64>) {
        assert_eq!(
            self.count,
            self.rows.len() as u64,
            "count and query differ at {}: {:?}",
            self.ts,
            self.rows
        );
        assert_eq!(
            self.hits, self.rows,
            "search and query differ at {}",
            self.ts
        );
        (self.ts, self.rows)
    }
}

impl Nodes {
    /// Reads everything at a point that satisfies `guarantee`. Takes a new view whenever one is too
    /// old.
    ///
    /// # Errors
    /// Fails with a node's error, or with the last conflict after ten conflicts without a newer
    /// manifest.
    pub async fn read(&self, guarantee: Guarantee) -> Result<Seen, Failure> {
        let mut tries = 0;
        let mut commits_seen = 0;
        loop {
            let (ts, view) = self.view(guarantee).await?;
            // Replaced versions linger only briefly here, so each commit may end a slow read.
            let commits: u64 = view.shards.iter().map(|shard| shard.version.0).sum();
            if commits > commits_seen {
                tries = 0;
                commits_seen = commits;
            }
            match self.read_view(ts, &view).await {
                Err(failure) if tries < 10 && can_retry(guarantee, &failure) => tries += 1,
                other => return other,
            }
        }
    }

    /// The rows that a strong read sees.
    ///
    /// # Panics
    /// If the read fails, or if query, count and search differ.
    pub async fn strong(&self) -> (Timestamp, BTreeMap<i64, i64>) {
        self.read(Guarantee::Strong)
            .await
            .expect("a strong read")
            .agreed()
    }

    /// The rows at exactly this timestamp.
    ///
    /// # Panics
    /// If the read fails, or if query, count and search differ.
    pub async fn exactly(&self, ts: Timestamp) -> BTreeMap<i64, i64> {
        self.read(Guarantee::Exactly(ts))
            .await
            .expect("a read at a timestamp")
            .agreed()
            .1
    }

    async fn view(&self, guarantee: Guarantee) -> Result<(Timestamp, ReadView), Failure> {
        let point = self
            .fleet
            .read_point(self.collection.into(), guarantee)
            .await?;
        let oldest: Vec<ManifestVersion> = point.shards.iter().map(|s| s.oldest).collect();
        let served = self.reads.versions(self.collection, &oldest).await?;
        let shards = point
            .shards
            .iter()
            .zip(served)
            .map(|(p, version)| ShardView {
                shard: p.shard,
                version,
                lsn: p.lsn,
            })
            .collect();
        Ok((
            point.ts,
            ReadView {
                collection: self.collection,
                shards,
                partitions: None,
                allows_standby: false,
                namespace: None,
            },
        ))
    }

    async fn read_view(&self, ts: Timestamp, view: &ReadView) -> Result<Seen, Failure> {
        let spec = Arc::new(QuerySpec {
            filter: None,
            keys: None,
            fields: vec![rows::NUMBER, rows::TEXT],
            limit: None,
            after: None,
            at: ts,
            ttl_before: None,
            one_per_namespace: false,
        });
        let query = NodeQuery {
            view: view.clone(),
            segment_filter: SegmentFilter::default(),
            spec,
            bytes_max: None,
        };
        let (fresh, flushed) = tokio::try_join!(
            self.fleet.count(query.clone()),
            self.reads.count(query.clone())
        )?;
        let count = fresh + flushed;
        let rows = self
            .rows_in_pieces(query, ROW_BYTES * (1 + count / 4))
            .await?;
        let hits = self.search(ts, view, 1 << 20).await?;
        Ok(Seen {
            ts,
            rows,
            count,
            hits,
        })
    }

    /// Reads the key and version number of every row, in consecutive pieces of about `bytes_max`
    /// bytes.
    async fn rows_in_pieces(
        &self,
        mut query: NodeQuery,
        bytes_max: u64,
    ) -> Result<BTreeMap<i64, i64>, Failure> {
        query.bytes_max = Some(bytes_max);
        let mut rows = BTreeMap::new();
        loop {
            let (fresh, flushed) = tokio::try_join!(
                self.fleet.query(query.clone()),
                self.reads.query(query.clone())
            )?;
            let piece = merge_rows(vec![flushed, fresh], None)?;
            let keys = columns::column(&piece.batch, rows::ID).expect("keys");
            let keys = PkList::from_array(&**keys).expect("keys");
            let numbers = columns::column(&piece.batch, rows::NUMBER).expect("numbers");
            let numbers = numbers.as_primitive::<Int64Type>().values();
            for (key, number) in keys.iter().zip(numbers) {
                let before = rows.insert(rows::number_of(&key), *number);
                assert_eq!(before, None, "key {key} is in two pieces");
            }
            if !piece.is_cut {
                return Ok(rows);
            }
            query.spec = Arc::new(QuerySpec {
                after: piece.last_key()?,
                ..QuerySpec::clone(&query.spec)
            });
        }
    }

    /// Key and version number of the rows nearest to a vector.
    async fn search(
        &self,
        ts: Timestamp,
        view: &ReadView,
        top_k: usize,
    ) -> Result<BTreeMap<i64, i64>, Failure> {
        let spec = Arc::new(SearchSpec {
            field: rows::VECTOR,
            metric: Metric::L2,
            queries: vec![QueryVector::F32(vec![0.5; rows::DIM])].into(),
            top_k,
            params: SearchParams {
                exact: true,
                ..SearchParams::default()
            },
            within: DistanceRange::ALL,
            filter: None,
            group_by: None,
            at: ts,
            ttl_before: None,
            explain: None,
        });
        let search = NodeSearch {
            view: view.clone(),
            segment_filter: SegmentFilter::default(),
            spec,
        };
        let (mut fresh, mut flushed) =
            tokio::try_join!(self.fleet.search(search.clone()), self.reads.search(search))?;
        let fresh = fresh.remove(0);
        let flushed = flushed.remove(0);
        let hits = merge_hits(vec![fresh, flushed], top_k, None);
        let mut found = BTreeMap::new();
        for from_memory in [true, false] {
            let part: Vec<_> = hits
                .iter()
                .filter(|h| (h.row.holder != Holder::QueryNode) == from_memory)
                .collect();
            let fetch = NodeFetch {
                view: view.clone(),
                rows: part.iter().map(|h| h.row).collect(),
                fields: vec![rows::ID, rows::NUMBER],
                at: ts,
            };
            if part.is_empty() {
                continue;
            }
            let batch = if from_memory {
                self.fleet.fetch(fetch).await?
            } else {
                self.reads.fetch(fetch).await?
            };
            let numbers = columns::column(&batch, rows::NUMBER)
                .expect("numbers")
                .as_primitive::<Int64Type>();
            for (hit, number) in part.iter().zip(numbers.values()) {
                let before = found.insert(rows::number_of(&hit.pk), *number);
                assert_eq!(before, None, "key {} is found twice", hit.pk);
            }
        }
        Ok(found)
    }
}
