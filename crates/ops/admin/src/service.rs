//! Serves admin calls on the public port, so that they need no access to etcd.

use std::sync::Arc;

use holdfast_access::Gate;
use holdfast_meta::{Channels, MetaStore};
use holdfast_proto::admin::{
    ChannelCount, ClusterStatus, GetStatusRequest, ScrubStoreReply, ScrubStoreRequest,
    cluster_server::{Cluster, ClusterServer},
};
use holdfast_proxy::Proxy;
use holdfast_region::Region;
use holdfast_settings::Config;
use holdfast_types::{Code, Failure};
use tonic::{Request, Response};

use crate::{report::Reporter, status::Status};

/// Maximum size of a request. It is decoded before its sender is known.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The parts of a running process that calls of administrators need.
#[derive(Clone)]
pub struct AdminService {
    /// Admits callers, and records their calls.
    pub proxy: Proxy,
    /// The settings of this process.
    pub config: Arc<Config>,
    /// Its metadata store.
    pub meta: Arc<dyn MetaStore>,
    /// Issues the tokens for requests to other processes.
    pub gate: Arc<Gate>,
    /// Its own work, and its catalog.
    pub reporter: Reporter,
    /// The channels that it knows.
    pub channels: Channels,
    /// Its site, among those of several regions.
    pub region: Region,
    /// Renders its metrics.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

impl AdminService {
    /// The gRPC service `holdfast.admin.Cluster`.
    pub fn into_cluster_server(self) -> ClusterServer<Self> {
        ClusterServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    async fn status_json(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string(&Status::read_in(self).await?)?)
    }
}

#[tonic::async_trait]
impl Cluster for AdminService {
    async fn get_status(
        &self,
        request: Request<GetStatusRequest>,
    ) -> Result<Response<ClusterStatus>, tonic::Status> {
        let answer = |_| async {
            match self.status_json().await {
                Ok(json) => Ok(ClusterStatus { json }),
                Err(error) => Err(Failure::new(Code::Unavailable, format!("{error:#}"))),
            }
        };
        let call = "GetClusterStatus";
        self.proxy
            .admission
            .answer_admin(call, request, answer)
            .await
    }

    async fn scrub_store(
        &self,
        request: Request<ScrubStoreRequest>,
    ) -> Result<Response<ScrubStoreReply>, tonic::Status> {
        let call = if request.get_ref().repairs {
            "RepairStore"
        } else {
            "ScrubStore"
        };
        let answer = |request| async move {
            let json = serde_json::to_string(&Box::pin(self.scrub(request)).await?);
            Ok(ScrubStoreReply {
                json: json.map_err(|error| Failure::internal(error.to_string()))?,
            })
        };
        self.proxy
            .admission
            .answer_admin(call, request, answer)
            .await
    }

    async fn grow_channels(
        &self,
        request: Request<ChannelCount>,
    ) -> Result<Response<ChannelCount>, tonic::Status> {
        let answer = |wanted: ChannelCount| async move {
            self.add_channels(wanted.count).await.map(|()| wanted)
        };
        let call = "GrowChannels";
        self.proxy
            .admission
            .answer_admin(call, request, answer)
            .await
    }
}
