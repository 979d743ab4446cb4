//! The connections used to inspect and change a cluster.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, anyhow};
use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_access::operator;
use holdfast_members::{Member, Members};
use holdfast_meta::MetaStore;
use holdfast_meta_etcd::EtcdStore;
use holdfast_quorum_wal::TcpConnect;
use holdfast_runtime::{Clock, SystemClock};
use holdfast_settings::Config;
use holdfast_tls::{Certificates, Connector};
use prost::Message;
use prost_reflect::DynamicMessage;
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;

use crate::{
    api::{calls::CALLS, handlers, json::Shown},
    http::{self, HttpClient},
    process_status,
};

/// Timeout of a call to a member. It is longer than the member waits for a channel to move.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(70);

/// Connections to the metadata store of a cluster and to its processes.
#[derive(Clone)]
pub struct ClusterClient {
    /// The metadata store.
    pub store: Arc<dyn MetaStore>,
    /// Direct access to etcd, for the health of its members.
    pub(crate) etcd: Option<Arc<EtcdStore>>,
    http: HttpClient,
    pub(crate) log_nodes: TcpConnect,
}

impl ClusterClient {
    /// Connects to the etcd in the settings.
    ///
    /// # Errors
    /// etcd does not answer, or a certificate can't be read.
    pub async fn connect(config: &Config) -> anyhow::Result<Self> {
        let store = EtcdStore::connect(config.etcd.clone()).await;
        let store = Arc::new(store.context("etcd")?);
        Ok(Self {
            etcd: Some(Arc::clone(&store)),
            ..Self::new(store, config)?
        })
    }

    /// Uses a metadata store that is already open.
    ///
    /// # Errors
    /// A certificate can't be read.
    pub fn new(store: Arc<dyn MetaStore>, config: &Config) -> anyhow::Result<Self> {
        let peers = Certificates::for_peers(&config.peer_tls).context("peer_tls")?;
        let connector = Connector::new(peers, &config.peer_tls).map_err(anyhow::Error::msg);
        Ok(Self {
            store,
            etcd: None,
            http: HttpClient::new(&config.tls)?,
            log_nodes: TcpConnect::new(connector.context("peer_tls")?),
        })
    }

    /// Makes the administrative call at `path` for an operator with access to etcd, and returns the
    /// response as JSON.
    ///
    /// Calls about the log run in this process, because they must work while no server can start.
    /// Other calls go to a member, which audits them. If no member accepts the call, as in a
    /// cluster of an earlier release, `warn` is called and the call runs in this process too.
    ///
    /// # Errors
    /// The call fails.
    pub async fn call(
        &self,
        path: &str,
        request: impl Message,
        warn: impl FnOnce(&str),
    ) -> anyhow::Result<Value> {
        let call = CALLS.iter().find(|call| call.path == path);
        let call = call.context("no such call")?;
        let request = request.encode_to_vec();
        let show = |of, bytes: &[u8]| {
            let message = DynamicMessage::decode(of, bytes)?;
            anyhow::Ok(serde_json::to_value(Shown(&message))?)
        };
        if let Some(route) = call.declared.http.strip_prefix("POST ") {
            let body = show(call.method.input(), &request)?;
            if let Some(answer) = Box::pin(self.ask_member(route, &body)).await? {
                return Ok(serde_json::from_str(&answer)?);
            }
            warn(
                "no process takes this command at its HTTP port, so it goes to etcd and into no audit log",
            );
        }
        match handlers::on_cluster(self, path, request.into()).await {
            Ok(answer) => show(call.method.output(), &answer),
            Err(refusal) => Err(anyhow!("{}", refusal.status.message())),
        }
    }

    /// The answer of the first member that is ready and has this route.
    async fn ask_member(&self, route: &str, body: &Value) -> anyhow::Result<Option<String>> {
        let members = Members::read(&*self.store).await?;
        let http = &self.status_client().await?;
        let probe = |member| async move { (member, process_status::fetch(http, member).await) };
        let mut probes = FuturesUnordered::from_iter(members.iter().map(probe));
        while let Some((member, status)) = probes.next().await {
            // A process of another cluster may have that name and that HTTP address.
            let is_this = |it: Member| it.node == member.node && it.address == member.address;
            let ready = status.ok().filter(|it| it.not_ready.is_none());
            if ready.is_some_and(|it| it.report.members.into_iter().map(Member::from).any(is_this))
            {
                let post = http.request(Method::POST, &member.http_address, route);
                let post = post.await?.header(CONTENT_TYPE, "application/json");
                let post = if body["wait"] == true {
                    post
                } else {
                    post.timeout(ANSWER_TIMEOUT)
                };
                let answer = post.body(body.to_string()).send().await?;
                if ![StatusCode::NOT_FOUND, StatusCode::FORBIDDEN].contains(&answer.status()) {
                    return http::body(answer).await.map(Some);
                }
            }
        }
        Ok(None)
    }

    /// A client that may read the status of processes. Its token expires after a minute, so a
    /// command that waits gets a new client for each round.
    ///
    /// # Errors
    /// etcd does not answer.
    pub async fn status_client(&self) -> anyhow::Result<HttpClient> {
        let token = operator::token(&*self.store, SystemClock::new().unix_ms()).await?;
        Ok(self.http.clone().authorized_by(token))
    }
}
