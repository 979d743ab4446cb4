//! The steps that change a running cluster and its etcd. Each can be repeated, and fails while it has to wait.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use holdfast_admin::{ClusterClient, http, wal};
use holdfast_members::Members;
use holdfast_meta_etcd::{EtcdMember, EtcdStore};
use holdfast_proto::admin::DrainNode;
use holdfast_settings::Config;
use holdfast_tls::authority::{Authority, Use};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    folder::{Folder, SETTINGS, read},
    inventory::{ETCD_CLIENT_PORT, ETCD_PEER_PORT, HTTP_PORT, Machine},
};

/// A machine that accepts no connection within this time counts as lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The connections to a running cluster.
pub(crate) struct RunningCluster {
    etcd: Arc<EtcdStore>,
    client: ClusterClient,
}

impl RunningCluster {
    /// Connects with a new certificate from the cluster's authority, so that no password is needed.
    pub(crate) async fn connect(folder: &Folder) -> anyhow::Result<Self> {
        Self::issue_certificate(folder)?;
        Self::connect_as_operator(folder).await
    }

    /// Writes the operator's client certificate into the folder.
    pub(crate) fn issue_certificate(folder: &Folder) -> anyhow::Result<()> {
        let dir = &folder.path;
        Authority::open(dir, "peer-ca")?.issue(dir, "operator", Use::Client, &[])?;
        Ok(())
    }

    /// Connects with the certificate that [`Self::issue_certificate`] has written.
    pub(crate) async fn connect_as_operator(folder: &Folder) -> anyhow::Result<Self> {
        let dir = &folder.path;
        let mut config = Config::default();
        let common: toml::Table =
            toml::from_slice(&read(&dir.join(SETTINGS))?).context(SETTINGS)?;
        if let Some(prefix) = common
            .get("etcd")
            .and_then(|etcd| etcd.get("prefix")?.as_str())
        {
            prefix.clone_into(&mut config.etcd.prefix);
        }
        config.tls.ca_file = dir.join("ca.pem");
        config.peer_tls.ca_file = dir.join("peer-ca.pem");
        config.peer_tls.cert_file = dir.join("operator.pem");
        config.peer_tls.key_file = dir.join("operator.key");
        config.etcd.endpoints = folder.inventory.etcd_endpoints();
        config.etcd.tls.ca_file = Some(config.peer_tls.ca_file.clone());
        config.etcd.tls.cert_file = Some(config.peer_tls.cert_file.clone());
        config.etcd.tls.key_file = Some(config.peer_tls.key_file.clone());
        let etcd = Arc::new(EtcdStore::connect(config.etcd.clone()).await?);
        let client = ClusterClient::new(etcd.clone(), &config)?;
        Ok(Self { etcd, client })
    }

    async fn etcd_member(&self, machine: &Machine) -> anyhow::Result<Option<EtcdMember>> {
        let url = machine.url(ETCD_PEER_PORT);
        Ok(self
            .etcd
            .list_members()
            .await?
            .into_iter()
            .find(|member| member.peer_urls().contains(&url)))
    }

    pub(crate) async fn add_etcd_learner(&self, machine: &Machine) -> anyhow::Result<()> {
        if self.etcd_member(machine).await?.is_none() {
            self.etcd.add_learner(&machine.url(ETCD_PEER_PORT)).await?;
        }
        Ok(())
    }

    pub(crate) async fn promote_etcd_learner(&self, machine: &Machine) -> anyhow::Result<()> {
        let member = self
            .etcd_member(machine)
            .await?
            .filter(|it| !it.name().is_empty());
        let member = member.with_context(|| {
            format!(
                "it has not started: see `journalctl -u holdfast-etcd` on {}",
                machine.host
            )
        })?;
        if member.is_learner() {
            self.etcd.promote_member(member.id()).await?;
        }
        Ok(())
    }

    pub(crate) async fn remove_etcd_member(&self, machine: &Machine) -> anyhow::Result<()> {
        if let Some(member) = self.etcd_member(machine).await? {
            self.etcd.remove_member(member.id()).await?;
        }
        Ok(())
    }

    /// Whether the Holdfast process of a machine has a session with etcd.
    pub(crate) async fn is_member(&self, machine: &Machine) -> anyhow::Result<bool> {
        Ok(Members::read(&*self.etcd)
            .await?
            .iter()
            .any(|member| *member.node == machine.name))
    }

    /// Fails with the reason unless a machine is ready for clients.
    pub(crate) async fn check_ready(&self, machine: &Machine) -> anyhow::Result<()> {
        let client = self.client.status_client().await?;
        let answer = http::check(&client, machine.address(HTTP_PORT), false).await;
        answer
            .map(drop)
            .with_context(|| format!("see `journalctl -u holdfast` on {}", machine.host))
    }

    /// Gives a machine's log-node no new segments, and fails while a segment still needs its copy.
    pub(crate) async fn drain_log_node(&self, machine: &Machine) -> anyhow::Result<()> {
        if wal::is_registered(&self.client, &machine.name).await? {
            let left = wal::drain(&self.client, &drain_of(machine))
                .await?
                .segments_left();
            ensure!(left == 0, "{left} log segments are left");
        }
        Ok(())
    }

    /// Removes what etcd has about a machine that has stopped.
    pub(crate) async fn forget(&self, machine: &Machine) -> anyhow::Result<()> {
        if wal::is_registered(&self.client, &machine.name).await? {
            wal::forget(&self.client, &machine.name).await?;
        }
        holdfast_admin::nodes::remove_overrides(&self.client, &machine.name).await
    }
}

fn drain_of(machine: &Machine) -> DrainNode {
    DrainNode {
        node: machine.name.clone(),
        ..DrainNode::default()
    }
}

/// Whether anything listens at the port of a machine's etcd member.
pub(crate) async fn etcd_listens(machine: &Machine) -> bool {
    let connecting = TcpStream::connect(machine.address(ETCD_CLIENT_PORT));
    machine.has_etcd && matches!(timeout(CONNECT_TIMEOUT, connecting).await, Ok(Ok(_)))
}
