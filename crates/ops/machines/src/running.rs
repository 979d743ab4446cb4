//! The steps that change a running cluster and its etcd. Each can be repeated, and fails while it has to wait.

use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use futures::future::join_all;
use holdfast_admin::{ClusterClient, http, verdict::Verdict, wal};
use holdfast_members::Members;
use holdfast_meta::{MetaStore, keys::TIMELINE};
use holdfast_meta_etcd::{EtcdMember, EtcdStore, health::MemberState};
use holdfast_proto::admin::DrainNode;
use holdfast_settings::Config;
use holdfast_tls::authority::Use;
use tempfile::TempDir;

use crate::{
    authorities::Trust,
    folder::{Folder, SETTINGS, read, write},
    inventory::{ETCD_PEER_PORT, HTTP_PORT, Machine},
};

/// The files of the certificate with which the commands connect.
pub(crate) const OPERATOR_FILES: [&str; 2] = ["operator.pem", "operator.key"];

/// The connections to a running cluster.
pub(crate) struct RunningCluster {
    pub(crate) etcd: Arc<EtcdStore>,
    client: ClusterClient,
    /// The folder with [`OPERATOR_FILES`], which each new connection reads.
    certificate: TempDir,
}

impl RunningCluster {
    /// Connects with a new certificate from the cluster's authority, so that no password is needed. A
    /// folder without the authority's key connects with the certificate that it has.
    pub(crate) async fn connect(folder: &Folder) -> anyhow::Result<Self> {
        let certificate = tempfile::tempdir()?;
        let own = certificate.path();
        if let Some(signer) = folder.signer(Trust::Peers)? {
            signer.issue(own, "operator", Use::Client, &[])?;
        } else {
            for name in OPERATOR_FILES {
                write(&own.join(name), read(&folder.path.join(name))?)?;
            }
        }
        let mut config = Config::default();
        if let Some(etcd) = folder.settings()?.remove("etcd") {
            config.etcd = etcd.try_into().context(SETTINGS)?;
        }
        config.tls.ca_file = folder.path.join("ca.pem");
        config.peer_tls.ca_file = folder.path.join("peer-ca.pem");
        config.peer_tls.cert_file = own.join("operator.pem");
        config.peer_tls.key_file = own.join("operator.key");
        config.etcd.endpoints = folder.inventory.etcd_endpoints();
        config.etcd.tls.ca_file = Some(config.peer_tls.ca_file.clone());
        config.etcd.tls.cert_file = Some(config.peer_tls.cert_file.clone());
        config.etcd.tls.key_file = Some(config.peer_tls.key_file.clone());
        let etcd = Arc::new(EtcdStore::connect(config.etcd.clone()).await?);
        let client = ClusterClient::new(etcd.clone(), &config)?;
        Ok(Self {
            etcd,
            client,
            certificate,
        })
    }

    /// Writes the certificate of this connection into the folder, for the operator's own tools.
    pub(crate) fn save_certificate(&self, folder: &Folder) -> anyhow::Result<()> {
        for name in OPERATOR_FILES {
            let content = read(&self.certificate.path().join(name))?;
            write(&folder.path.join(name), content)?;
        }
        Ok(())
    }

    /// Those of the machines whose member of etcd is in this state.
    pub(crate) async fn with_etcd_state(
        &self,
        machines: &[Machine],
        state: MemberState,
    ) -> anyhow::Result<Vec<Machine>> {
        let members = self
            .etcd
            .health()
            .await
            .map_err(|it| anyhow!("etcd: {it}"))?;
        let has_state = |machine: &&Machine| {
            let mut members = members.iter();
            members.any(|it| it.name == machine.name && it.state == state)
        };
        Ok(machines.iter().filter(has_state).cloned().collect())
    }

    /// Fails while a member of a new etcd has not started.
    pub(crate) async fn check_etcd_has_started(&self) -> anyhow::Result<()> {
        let members = self
            .etcd
            .health()
            .await
            .map_err(|it| anyhow!("etcd: {it}"))?;
        let missing = members.iter().find(|it| it.state != MemberState::Ok);
        missing.map_or(Ok(()), |it| {
            Err(anyhow!(
                "{} does not answer: see `journalctl -u holdfast-etcd` there",
                it.name
            ))
        })
    }

    /// Whether a bootstrap has written to this etcd, so that no node takes it for that of a new cluster.
    pub(crate) async fn has_bootstrap_begun(&self) -> anyhow::Result<bool> {
        Ok(self.etcd.get(TIMELINE).await?.is_some())
    }

    /// Asks the node of a machine for the verdict.
    pub(crate) async fn verdict(&self, machine: &Machine) -> anyhow::Result<Verdict> {
        let client = self.client.status_client().await?;
        Verdict::ask(client, &machine.address(HTTP_PORT)).await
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

    /// The number that tells the running process of a machine from earlier ones. `None` if the machine has
    /// no session with etcd.
    pub(crate) async fn incarnation(&self, machine: &Machine) -> anyhow::Result<Option<u64>> {
        let members = Members::read(&*self.etcd).await?;
        let found = members.iter().find(|it| *it.node == machine.name);
        Ok(found.map(|it| it.incarnation))
    }

    /// Fails with the reason unless a machine is ready for clients.
    pub(crate) async fn check_ready(&self, machine: &Machine) -> anyhow::Result<()> {
        self.check_health(machine, false).await
    }

    /// Fails with the reason unless a machine is ready, and knows no reason why another must not restart.
    pub(crate) async fn check_ready_for_restart(&self, machine: &Machine) -> anyhow::Result<()> {
        self.check_health(machine, true).await
    }

    async fn check_health(&self, machine: &Machine, for_restart: bool) -> anyhow::Result<()> {
        let client = self.client.status_client().await?;
        let answer = http::check(&client, machine.address(HTTP_PORT), for_restart).await;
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

/// Those of the machines whose node does not answer at all. A hung machine accepts connections, so
/// that would prove nothing.
pub(crate) async fn silent_machines(machines: &[Machine]) -> Vec<Machine> {
    let answers = join_all(
        machines
            .iter()
            .map(|it| http::answers(it.address(HTTP_PORT))),
    )
    .await;
    let silent = machines.iter().zip(answers).filter(|(_, answers)| !answers);
    silent.map(|(machine, _)| machine.clone()).collect()
}
