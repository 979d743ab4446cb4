//! The logs and the other sites as sources of repairs, and the check before a switchover.

use std::{ops::RangeInclusive, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, stream};
use holdfast_meta::{
    keys,
    topology::{Freshness, Group, Phase, Topology},
};
use holdfast_node_api::coordinator::ScrubRequest;
use holdfast_proto::admin::{self as pb, replication_client::ReplicationClient};
use holdfast_restore::scrub::Replicas;
use holdfast_sites::{Connection, failure_of};
use holdfast_storage::{
    ObjectInfo, Store,
    archive::ArchivedRecord,
    history::{Entry, StoredKey},
    transfer::Throttle,
};
use holdfast_types::{ChannelId, Code, Epoch, Failure, Lsn};
use tokio::time::timeout;
use tonic::Status;

use crate::{Region, copy::client, terms::within};

/// A source that is silent for this long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Records are returned once they have this many bytes.
const RECORDS_BYTES: usize = 4 << 20;

impl Region {
    /// Repairs the files of a group's collections at this site, before it becomes their primary.
    ///
    /// # Errors
    /// `Corrupt` if one stays damaged; `Unavailable` if they can't be checked.
    pub(crate) async fn check_intact(&self, group: &Group) -> Result<(), Failure> {
        Box::pin(self.copy_models_of(group)).await?;
        let request = ScrubRequest {
            repairs: true,
            only_live: true,
            ..ScrubRequest::default()
        };
        let report = self.coordinator.scrub(&request).await;
        let report = report.map_err(|failure| failure.within("checking the files of this site"))?;
        let topology = self.topology()?;
        let mut left = report.findings.iter().filter(|it| it.repair.is_none());
        let damaged = left.find(|it| {
            it.collections
                .iter()
                .any(|id| topology.group_of_id(*id).name == group.name)
        });
        let (code, problem) = match (damaged, report.unchecked.first()) {
            (Some(found), _) => (
                Code::Corrupt,
                format!(
                    "{}; run `holdfast store scrub --repair --server PRIMARY`, or drop the collection",
                    found.problem
                ),
            ),
            (None, Some(problem)) => (
                Code::Unavailable,
                format!("not all could be checked: {problem}"),
            ),
            (None, None) => return Ok(()),
        };
        Err(Failure::new(code, problem).within("this site can't become the primary"))
    }

    /// The name of each other site, and a connection that replication does not wait for.
    fn other_sites(&self) -> Vec<(String, ReplicationClient<Connection>)> {
        let Ok(topology) = self.topology() else {
            return Vec::new();
        };
        let others = topology.sites.iter().filter(|site| site.id != topology.me);
        others
            .filter_map(|site| {
                Some((
                    format!("site {}", site.name),
                    client(self.link.connect_separately(&site.address).ok()?),
                ))
            })
            .collect()
    }

    async fn logged_records(
        &self,
        channel: ChannelId,
        range: &RangeInclusive<Lsn>,
    ) -> Option<Vec<ArchivedRecord>> {
        let mut entries = self.wal.tail(channel, *range.start()).await.ok()?;
        let mut records = Vec::new();
        let mut bytes = 0;
        for _ in range.start().0..=range.end().0 {
            match timeout(SILENCE_MAX, entries.next()).await {
                Ok(Some(Ok(entry))) if !entry.is_lost() && bytes < RECORDS_BYTES => {
                    bytes += entry.payload.len();
                    records.push(ArchivedRecord {
                        lsn: entry.lsn,
                        epoch: entry.epoch,
                        payload: entry.payload,
                    });
                }
                _ => break,
            }
        }
        (!records.is_empty()).then_some(records)
    }
}

/// Whether this site has the same records of a group as its primary. After a failover, two sites may
/// have different ones at one position.
pub(crate) fn is_in_step(topology: &Topology, group: &Group) -> bool {
    let is_following = !matches!(group.freshness, Freshness::Starting | Freshness::Stale);
    group.phase == Phase::Active && (topology.is_home(group) || is_following)
}

async fn answer<T>(
    site: &str,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Failure> {
    let call = async { call.await.map_err(|status| failure_of(site, &status)) };
    let answered = within(SILENCE_MAX, "it", call).await;
    answered
        .inspect_err(|error| tracing::info!(site, %error, "another site can't help with a repair"))
}

#[async_trait]
impl Replicas for Region {
    async fn fetch_object(
        &self,
        object: &ObjectInfo,
        store: &Store,
        throttle: &dyn Throttle,
    ) -> Option<String> {
        for (site, mut client) in self.other_sites() {
            let request = pb::ReadObjectRequest {
                path: object.path.to_string(),
                offset: 0,
                size: object.size,
                accepts_compressed: false,
            };
            let Ok(parts) = answer(&site, client.read_object(request)).await else {
                continue;
            };
            let name = site.as_str();
            let parts = stream::try_unfold(parts.into_inner(), move |mut parts| async move {
                let Some(part) = answer(name, parts.message()).await? else {
                    return Ok(None);
                };
                throttle.acquire(part.bytes.len() as u64).await;
                Ok::<_, Failure>(Some((part.bytes, parts)))
            });
            let received = store.receive(object, parts.boxed()).await;
            match received {
                Ok(()) => return Some(site),
                Err(error) => {
                    tracing::info!(site, %error, "an object can't be copied from another site");
                }
            }
        }
        None
    }

    async fn fetch_records(
        &self,
        channel: ChannelId,
        range: RangeInclusive<Lsn>,
    ) -> Option<(Vec<ArchivedRecord>, String)> {
        if let Some(records) = self.logged_records(channel, &range).await {
            return Some((records, "the log".to_owned()));
        }
        let topology = self
            .topology()
            .ok()
            .filter(|it| is_in_step(it, it.group_of(channel)))?;
        let first = range.start().0;
        let last = range.end().0;
        for (site, mut client) in self.other_sites() {
            let request = pb::ReadArchiveRequest {
                topology: topology.to_bytes(),
                channel: channel.0,
                first,
                last,
                accepts_compressed: false,
            };
            let Ok(reply) = answer(&site, client.read_archive(request)).await else {
                continue;
            };
            let reply = reply.into_inner();
            if reply.first == first
                && !reply.payloads.is_empty()
                && reply.payloads.iter().all(|it| !it.is_empty())
            {
                let records = (first..)
                    .zip(reply.payloads)
                    .map(|(lsn, payload)| ArchivedRecord {
                        lsn: Lsn(lsn),
                        epoch: Epoch(0),
                        payload,
                    });
                return Some((records.collect(), site));
            }
        }
        None
    }

    async fn fetch_history(&self, entry: Entry) -> Option<(Vec<StoredKey>, String)> {
        for (site, mut client) in self.other_sites() {
            let request = pb::ReadHistoryRequest {
                names: vec![entry.name(0)],
            };
            let reply = answer(&site, client.read_history(request)).await;
            if let Some(object) = reply
                .ok()
                .and_then(|reply| reply.into_inner().objects.pop())
            {
                return Some((
                    object
                        .keys
                        .into_iter()
                        // The reply includes the object's inventory key, which is not part of the
                        // object.
                        .filter(|it| !it.key.starts_with(keys::HISTORY))
                        .map(|it| (it.key, it.value))
                        .collect(),
                    site,
                ));
            }
        }
        None
    }
}
