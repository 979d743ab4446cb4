//! The topology as Milvus's clients know it: the calls about replication, and pymilvus's global
//! endpoint. A site is a cluster there, and its name is the cluster's id.

use holdfast_meta::topology::{Site, Topology};
use holdfast_proto::{
    milvus::{common, milvus},
    status,
};
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use http::{header::AUTHORIZATION, request::Parts};
use serde_json::{Value, json};
use tonic::Status;

use crate::{Proxy, session::Caller};

/// What pymilvus may do at a site: 1 to read, and 2 to write.
const STANDBY: u8 = 1;
const PRIMARY: u8 = 3;

impl Proxy {
    /// The body of `GET /global-cluster/topology`. Its primary is that of the first group, which
    /// forwards what belongs to others.
    ///
    /// # Errors
    /// The caller can't log in.
    pub async fn global_topology(&self, request: &Parts) -> Result<Value, Status> {
        let login = request.headers.get(AUTHORIZATION);
        let login = login.and_then(|value| value.to_str().ok());
        let call = "GetGlobalTopology";
        self.admission
            .sign_in(call, login, &request.extensions)
            .await?;
        let snapshot = self.snapshot();
        let alone = Topology::alone(Site {
            address: self.sites().map_or("", |sites| sites.address()).to_owned(),
            ..Site::default()
        });
        let topology = snapshot.topology().map_or(&alone, |topology| &**topology);
        let group = &topology.groups[0];
        let clusters = topology.sites.iter().map(|site| {
            let capability = if site.id == group.primary {
                PRIMARY
            } else {
                STANDBY
            };
            json!({ "clusterId": site.name, "endpoint": site.address, "capability": capability })
        });
        let clusters: Vec<Value> = clusters.collect();
        Ok(json!({ "code": 0, "data": { "version": group.term, "clusters": clusters } }))
    }
}

/// The sites, with an edge from each primary to every other site.
pub(crate) async fn configuration(
    proxy: &Proxy,
    _caller: &Caller,
    _request: milvus::GetReplicateConfigurationRequest,
) -> Result<milvus::GetReplicateConfigurationResponse, Failure> {
    let mut configuration = common::ReplicateConfiguration::default();
    let snapshot = proxy.snapshot();
    if let Some(topology) = snapshot.topology() {
        let channels = snapshot.collections().flat_map(|meta| &meta.shards).max();
        let channels = channels.map_or(0, |last| last.0 + 1);
        for site in &topology.sites {
            configuration.clusters.push(common::MilvusCluster {
                cluster_id: site.name.clone(),
                connection_param: Some(common::ConnectionParam {
                    uri: site.address.clone(),
                    token: String::new(),
                }),
                pchannels: (0..channels).map(|id| format!("channel_{id}")).collect(),
            });
            if topology.groups.iter().any(|group| group.primary == site.id) {
                let others = topology.sites.iter().filter(|other| other.id != site.id);
                let edges = others.map(|other| common::CrossClusterTopology {
                    source_cluster_id: site.name.clone(),
                    target_cluster_id: other.name.clone(),
                });
                configuration.cross_cluster_topology.extend(edges);
            }
        }
    }
    Ok(milvus::GetReplicateConfigurationResponse {
        status: Some(status::ok()),
        configuration: Some(configuration),
    })
}

/// Makes this site the primary, if the request names it as the source of all edges or has
/// `force_promote`. Milvus's clients send the request to every site, so the others only check it.
pub(crate) async fn update(
    proxy: &Proxy,
    _caller: &Caller,
    request: milvus::UpdateReplicateConfigurationRequest,
) -> Result<common::Status, Failure> {
    let topology = proxy.snapshot().topology().cloned().ok_or_else(|| {
        Failure::invalid("this server has no other site: start one with --standby-of")
    })?;
    let configuration = request.replicate_configuration.unwrap_or_default();
    if request.force_promote || source(&topology, &configuration)?.id == topology.me {
        for group in topology.groups.iter().filter(|it| !topology.is_home(it)) {
            let sites = proxy.sites()?;
            sites.promote(&group.name, request.force_promote).await?;
        }
    }
    Ok(status::ok())
}

/// The site that a configuration makes the primary of all others.
fn source<'t>(
    topology: &'t Topology,
    configuration: &common::ReplicateConfiguration,
) -> Result<&'t Site, Failure> {
    let find = |id: &str| {
        let cluster = configuration.clusters.iter().find(|it| it.cluster_id == id);
        let uri = cluster.and_then(|it| Some(&*it.connection_param.as_ref()?.uri));
        let named = topology.sites.iter().find(|site| site.name == id);
        let found = named.or_else(|| {
            topology
                .sites
                .iter()
                .find(|site| uri == Some(&*site.address))
        });
        found.ok_or_else(|| {
            Failure::invalid(format!(
                "cluster {:?} has neither the name nor the address of a site: a site joins with --standby-of",
                holdfast_access::names::shorten(id)
            ))
        })
    };
    let mut sources = Vec::new();
    let mut targets = Vec::new();
    for edge in &configuration.cross_cluster_topology {
        sources.push(find(&edge.source_cluster_id)?);
        targets.push(find(&edge.target_cluster_id)?);
    }
    sources.dedup();
    let is_star = |source| {
        topology
            .sites
            .iter()
            .all(|site| (site == source) != targets.contains(&site))
    };
    match sources[..] {
        [source] if is_star(source) => Ok(source),
        _ => Err(Failure::new(
            Code::Unsupported,
            "cross_cluster_topology: it must lead from one site to every other: a site leaves with `holdfast region remove SITE`",
        )),
    }
}

/// How far a standby site is in a channel, and where the last term began. Without other sites the
/// answer is empty.
pub(crate) async fn info(
    proxy: &Proxy,
    _caller: &Caller,
    request: milvus::GetReplicateInfoRequest,
) -> Result<milvus::GetReplicateInfoResponse, Failure> {
    let Some(topology) = proxy.snapshot().topology().cloned() else {
        return Ok(milvus::GetReplicateInfoResponse::default());
    };
    let number = request.target_pchannel.rsplit('_').next();
    let channel = number.and_then(|number| number.parse().ok()).map(ChannelId);
    let channel = channel.ok_or_else(|| {
        Failure::invalid(
            "target_pchannel: it must end in the number of a channel, as channel_0 does",
        )
    })?;
    let group = topology.group_of(channel);
    let primary = topology.site(group.primary).map_or("", |site| &site.name);
    let checkpoint = |lsn: Lsn, ts: Timestamp| common::ReplicateCheckpoint {
        cluster_id: primary.to_owned(),
        pchannel: format!("channel_{channel}"),
        message_id: Some(common::MessageId {
            id: lsn.0.to_string(),
            ..Default::default()
        }),
        time_tick: ts.0,
    };
    let point = proxy
        .streams
        .point_of_channel(channel, Timestamp::ZERO)
        .await?;
    let fork = group.forks.last().and_then(|it| it.positions.get(&channel));
    Ok(milvus::GetReplicateInfoResponse {
        checkpoint: Some(checkpoint(point.lsn, point.ts)),
        salvage_checkpoint: fork.map(|lsn| checkpoint(*lsn, group.since)),
    })
}
