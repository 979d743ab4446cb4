//! `holdfast ctl`: commands for operators of a cluster, with answers as text or JSON.

mod cluster;
mod process_status;
mod status;
pub(crate) mod table;
mod wal;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use holdfast_access::operator;
use holdfast_meta::MetaStore;
use holdfast_meta_etcd::EtcdStore;
use holdfast_quorum_wal::TcpConnect;
use holdfast_runtime::{Clock, SystemClock};
use holdfast_tls::Certificates;

use self::status::Cluster;
use crate::{
    cli::{ClusterFlags, CtlCommand},
    health::HttpClient,
    server::config::{ServerConfig, load_cluster},
    transport,
};

/// `status` waits this long for etcd, then shows what it can learn without it.
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);

/// How commands reach the cluster.
pub(crate) struct Access {
    store: Arc<dyn MetaStore>,
    processes: Processes,
}

impl Access {
    /// A client that may read the status of processes. Its token ends after a minute, so a command
    /// that waits gets a client for each round.
    async fn status_client(&self) -> anyhow::Result<HttpClient> {
        let token = operator::token(&*self.store, SystemClock::new().unix_ms()).await?;
        Ok(self.processes.status.clone().authorized_by(token))
    }
}

/// How commands reach its processes.
#[derive(Clone)]
struct Processes {
    /// Their HTTP ports.
    status: HttpClient,
    log_nodes: TcpConnect,
}

impl Processes {
    fn new(config: &ServerConfig) -> anyhow::Result<Self> {
        let peers = Certificates::for_peers(&config.peer_tls).context("peer_tls")?;
        let connector = transport::connector(peers, &config.peer_tls)?;
        Ok(Self {
            status: HttpClient::new(&config.tls)?,
            log_nodes: TcpConnect::new(connector),
        })
    }
}

/// Runs a command. Returns its output, and an error if the output is incomplete.
pub(crate) async fn run(
    flags: &ClusterFlags,
    command: &CtlCommand,
) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let config = load_cluster(flags)?;
    let processes = Processes::new(&config)?;
    let access = connect(config.etcd.clone(), processes.clone());
    let answer = match command {
        CtlCommand::Status => {
            let (answer, complete) = status(config, flags, processes).await?;
            return Ok((answer.shown(flags.json), complete));
        }
        CtlCommand::Drain { node, cancel, wait } => {
            cluster::drain(&access.await?, node, *cancel, *wait).await?
        }
        CtlCommand::Move { channel, node } => {
            cluster::move_channel(&access.await?, *channel, node).await?
        }
        CtlCommand::Rebalance => cluster::rebalance(&access.await?.store).await?,
        CtlCommand::Wal { command } => wal::run(&access.await?, command).await?,
    };
    Ok((answer.shown(flags.json), Ok(())))
}

async fn status(
    config: ServerConfig,
    flags: &ClusterFlags,
    processes: Processes,
) -> anyhow::Result<(Answer, anyhow::Result<()>)> {
    let mut etcd = config.etcd;
    etcd.operation_timeout = etcd.operation_timeout.min(ETCD_TIMEOUT);
    let read = async { Cluster::read(&connect(etcd, processes.clone()).await?).await };
    let etcd_error = match read.await {
        Ok(cluster) => return Ok((cluster.status(), Ok(()))),
        Err(etcd_error) => etcd_error,
    };
    let process = config.http_address;
    let processes = Processes {
        status: processes
            .status
            .authorized_by(authorization(flags.token_file.as_deref())?),
        ..processes
    };
    match Cluster::read_without_etcd(process, &processes, &etcd_error).await {
        Ok(cluster) if cluster.is_standalone() => Ok((cluster.status(), Ok(()))),
        Ok(cluster) => Ok((cluster.status(), Err(etcd_error))),
        Err(process_error) => Err(etcd_error.context(format!(
            "etcd does not answer, and neither does a process that could list the others: {process_error:#}; set --http-address to the http_address of a running process"
        ))),
    }
}

/// Who asks, from a `--token-file`. For the status it is only needed without etcd, which is otherwise
/// proof enough.
pub(crate) fn authorization(token_file: Option<&Path>) -> anyhow::Result<Option<String>> {
    let Some(file) = token_file else {
        return Ok(None);
    };
    let text = std::fs::read_to_string(file);
    let text = text.with_context(|| format!("--token-file: {}", file.display()))?;
    Ok(Some(format!("Bearer {}", text.trim())))
}

async fn connect(
    options: holdfast_meta_etcd::Options,
    processes: Processes,
) -> anyhow::Result<Access> {
    let store = EtcdStore::connect(options).await.context("etcd")?;
    Ok(Access {
        store: Arc::new(store),
        processes,
    })
}

/// The output of a command, in both formats.
pub(crate) struct Answer {
    pub(crate) json: serde_json::Value,
    pub(crate) text: String,
}

impl Answer {
    fn shown(self, json: bool) -> String {
        match json {
            true => format!("{:#}\n", self.json),
            false => self.text,
        }
    }
}
