//! Fetches the fields of hits from the owners and standbys that have found them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arrow_array::RecordBatch;
use futures::{FutureExt, future::try_join_all};
use holdfast_node_api::{calls::Idempotency, read::NodeFetch, stream_node::Shards};
use holdfast_segment::{Holder, RowRef, merge_fetched};
use holdfast_types::{Code, Failure};
use tokio::time::timeout;

use super::{StreamRouter, restrict};

/// If a standby takes longer to return the fields of its hits, the read starts over.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(5);

impl StreamRouter {
    pub(super) async fn fetch_from_holders(
        &self,
        fetch: NodeFetch,
    ) -> Result<RecordBatch, Failure> {
        let shard = |row: &RowRef| match row.holder {
            Holder::StreamNode { shard } => Ok(shard),
            Holder::QueryNode => Err(Failure::internal(
                "a stream-node is asked for a row that a query-node has",
            )),
        };
        let shards: Vec<u32> = fetch.rows.iter().map(shard).collect::<Result<_, _>>()?;
        let mut at: BTreeMap<Option<Arc<str>>, Vec<usize>> = BTreeMap::new();
        for (place, row) in fetch.rows.iter().enumerate() {
            let standby = self.standbys.holder(row.segment);
            at.entry(standby).or_default().push(place);
        }
        let part = |places: &[usize], only: &Shards| NodeFetch {
            view: restrict(&fetch.view, only),
            rows: places.iter().map(|place| fetch.rows[*place]).collect(),
            fields: fetch.fields.clone(),
            at: fetch.at,
        };
        let shards_of = |places: &[usize]| -> Vec<u32> {
            let wanted: BTreeSet<u32> = places.iter().map(|place| shards[*place]).collect();
            wanted.into_iter().collect()
        };
        let collection = fetch.view.collection;
        let at_owners = at.remove(&None).unwrap_or_default();
        let from_owners = self.call_owners(
            collection,
            shards_of(&at_owners),
            Idempotency::NoSideEffects,
            |node, owned| {
                let mut places = at_owners.clone();
                places.retain(|place| owned.contains(shards[*place]));
                let part = part(&places, &owned);
                async move { Ok((places, node.fetch(part).await?)) }.boxed()
            },
        );
        let mut from_standbys = Vec::new();
        for (address, places) in at {
            let Some(address) = address else { continue };
            let only = Some(shards_of(&places).into());
            let mut part = part(&places, &Shards { collection, only });
            part.view.allows_standby = true;
            let node = self.clients.stream_node(&address);
            from_standbys.push(async move {
                let why = match timeout(FETCH_WAIT_MAX, node.fetch(part)).await {
                    Ok(Ok(rows)) => return Ok((places, rows)),
                    Ok(Err(failure)) if Idempotency::NoSideEffects.allows_retry(&failure) => {
                        failure.message
                    }
                    Ok(Err(failure)) => return Err(failure),
                    Err(_) => "no answer".to_owned(),
                };
                // No other node knows the standby's segment ids, so the read must start over.
                let problem = format!("stream-node {address} did not return its hits: {why}");
                Err(Failure::new(Code::Conflict, problem))
            });
        }
        let (mut parts, more) = tokio::try_join!(from_owners, try_join_all(from_standbys))?;
        parts.extend(more);
        match parts.len() {
            1 => Ok(parts.remove(0).1),
            _ => merge_fetched(&parts).map_err(Failure::from),
        }
    }
}
