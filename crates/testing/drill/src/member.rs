//! One process of the cluster: its command line, its addresses, and its state.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use holdfast_meta_etcd::testing::program as etcd;
use holdfast_mock_s3::{ACCESS_KEY, BUCKET, SECRET_KEY};
use rand::rngs::StdRng;
use tokio::{net::TcpStream, process::Command, time::timeout};

use crate::{
    bucket, clocks,
    disk::{self, SmallDisk},
    http::HttpPort,
    network::Namespace,
    process::Process,
    programs::{built_binary, holdfast_binary, remove_settings},
    security::Security,
    topology::{ProcessKind, ProcessSpec},
};

/// Number of consecutive ports for each process.
pub const PORTS: u16 = 4;
/// Timeout for asking a process for its state.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A port of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// For clients: the public API, etcd, or S3.
    Api,
    /// Health, readiness and metrics.
    Http,
    /// For other members of etcd, or for the entries of a log-node.
    Peer,
    /// Calls between roles.
    Rpc,
}

/// The state of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The process is ready.
    Ready,
    /// The process is not ready, for this reason.
    NotReady(String),
}

/// Where a cluster keeps its objects.
#[derive(Clone, Debug)]
pub enum ObjectStorage {
    /// In the bucket of the S3 server at this address.
    Bucket(String),
    /// In a folder that all log-nodes share. Only they can use it.
    Folder(PathBuf),
}

/// Addresses and settings that processes need.
#[derive(Clone, Debug)]
pub struct ClusterEnv {
    /// Members of etcd with their peer addresses: `name=http://…`.
    pub etcd_peers: String,
    /// Client addresses of etcd, separated by commas.
    pub etcd: String,
    /// Where objects are kept.
    pub objects: ObjectStorage,
    /// Further settings of `holdfast` processes, as environment variables.
    pub settings: Vec<(String, String)>,
    /// The certificates, if the cluster uses TLS and authentication.
    pub security: Option<Security>,
}

impl ClusterEnv {
    /// How clients connect to etcd.
    pub(crate) fn etcd_scheme(&self) -> &'static str {
        match self.security {
            Some(_) => "https",
            None => "http",
        }
    }

    /// Settings of all `holdfast` processes, as environment variables.
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let objects = match &self.objects {
            ObjectStorage::Bucket(address) => vec![
                ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
                ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
                ("HOLDFAST_STORE__KIND", "s3".to_owned()),
                ("HOLDFAST_STORE__S3__BUCKET", BUCKET.to_owned()),
                ("HOLDFAST_STORE__S3__ENDPOINT", address.clone()),
            ],
            ObjectStorage::Folder(path) => {
                vec![("HOLDFAST_LOG_OBJECTS__DIR", path.display().to_string())]
            }
        };
        let objects = objects.into_iter();
        let objects = objects.map(|(name, value)| (name.to_owned(), value));
        objects.chain(self.settings.iter().cloned()).collect()
    }
}

/// One process of the cluster, whether running or stopped.
#[derive(Debug)]
pub struct Member {
    /// The member's name, kind and zone.
    pub spec: ProcessSpec,
    /// The operating system process.
    pub process: Process,
    /// The member's data directory.
    pub data: PathBuf,
    /// The member's network namespace, if it has its own.
    pub namespace: Option<Namespace>,
    /// The member's small disk for full-disk faults, if it has one.
    pub disk: Option<Arc<SmallDisk>>,
    /// The first of the member's consecutive ports.
    pub first_port: u16,
    /// The client of the member's HTTP port.
    pub(crate) http: HttpPort,
}

impl Member {
    /// Address of one of the member's ports, as all processes reach it.
    #[must_use]
    pub fn address(&self, port: Port) -> String {
        let host = self.namespace.as_ref().map(|n| n.address.as_str());
        let port = self.first_port + port as u16;
        format!("{}:{port}", host.unwrap_or("127.0.0.1"))
    }

    /// Starts the member's process. Returns before it is ready.
    ///
    /// # Errors
    /// Fails if the process is already running, or its program is missing.
    pub fn start(&mut self, env: &ClusterEnv) -> anyhow::Result<()> {
        let command = self.command(env)?;
        self.process.spawn(command)
    }

    fn command(&self, env: &ClusterEnv) -> anyhow::Result<Command> {
        let program = match self.spec.kind {
            ProcessKind::Etcd => {
                etcd().context("etcd is missing: install the package etcd-server")?
            }
            ProcessKind::Bucket => built_binary("holdfast-drill")?,
            ProcessKind::Holdfast(_) => holdfast_binary()?,
        };
        let mut command = match &self.namespace {
            None => Command::new(program),
            Some(namespace) => {
                let [first, rest @ ..] = namespace.prefix();
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
        };
        remove_settings(&mut command);
        if self.spec.has_fake_clock {
            clocks::preload(self, &mut command)?;
        }
        match self.spec.kind {
            ProcessKind::Etcd => self.etcd(&mut command, env),
            ProcessKind::Bucket => {
                command.arg(bucket::WORD).arg(&self.data);
                command.arg(self.address(Port::Api));
                let bucket::Delays { read, write } = self.spec.delays;
                command.arg(format!("--read-delay={}ms", read.as_millis()));
                command.arg(format!("--write-delay={}ms", write.as_millis()));
            }
            ProcessKind::Holdfast(roles) => self.holdfast(&mut command, roles, env),
        }
        Ok(command)
    }

    fn etcd(&self, command: &mut Command, env: &ClusterEnv) {
        let scheme = env.etcd_scheme();
        let client = format!("{scheme}://{}", self.address(Port::Api));
        let peer = format!("http://{}", self.address(Port::Peer));
        // Health checks use a port of their own, which needs no certificate.
        let health = format!("http://{}", self.address(Port::Http));
        command
            .args(["--name", &self.spec.name])
            .arg("--data-dir")
            .arg(&self.data)
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-metrics-urls", &health])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &env.etcd_peers])
            .args([
                "--initial-cluster-token",
                &env.etcd_peers.replace([':', '/', '=', ','], "."),
            ])
            // The members are on one machine, and a new leader is needed quickly.
            .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
            // Without this, a member that was cut off deposes the leader when it returns. Later
            // versions of etcd always do this.
            .arg("--pre-vote")
            .args(["--logger", "zap", "--log-level", "warn"])
            .args(env.security.iter().flat_map(Security::etcd_flags));
    }

    fn holdfast(&self, command: &mut Command, roles: &str, env: &ClusterEnv) {
        let zone = format!("zone-{}", self.spec.zone);
        command
            .args(["server", "--roles", roles])
            .args(["--node", &self.spec.name, "--zone", &zone])
            .args(["--etcd", &env.etcd])
            .args(["--http-address", &self.address(Port::Http)])
            .arg("--data-dir")
            .arg(&self.data);
        if self.spec.has("log-node") {
            command.args(["--log-node-address", &self.address(Port::Peer)]);
        } else {
            command.args(["--rpc-address", &self.address(Port::Rpc)]);
        }
        if self.spec.has("proxy") {
            command.args(["--grpc-address", &self.address(Port::Api)]);
        }
        if self.disk.is_none() {
            // The machine's own disk may be nearly full. Only small disks are filled on purpose.
            command
                .env("HOLDFAST_LOG_NODE__FREE_PERCENT_LOW", "0")
                .env("HOLDFAST_LOG_NODE__FREE_PERCENT_MIN", "0")
                .env("HOLDFAST_LOG_NODE__JOURNAL__RESERVE_PERCENT", "0");
        }
        command.envs(env.variables());
    }

    /// Deletes all data of a stopped process.
    ///
    /// # Errors
    /// The process runs, or the disk fails.
    pub fn wipe(&self) -> anyhow::Result<()> {
        self.ensure_stopped()?;
        for entry in fs::read_dir(&self.data)? {
            let path = entry?.path();
            if path.is_dir() {
                fs::remove_dir_all(path)?;
            } else {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Flips one bit in each of `bytes` random bytes of a stopped log-node's journal.
    ///
    /// # Errors
    /// The process runs, or the disk fails.
    pub fn flip_journal_bits(&self, rng: &mut StdRng, bytes: usize) -> anyhow::Result<()> {
        self.ensure_stopped()?;
        let flipped = disk::flip_bits(&self.data.join("journal"), rng, bytes)?;
        tracing::debug!(name = self.spec.name, ?flipped, "flipped bits");
        Ok(())
    }

    fn ensure_stopped(&self) -> anyhow::Result<()> {
        let name = &self.spec.name;
        ensure!(!self.process.is_started(), "{name} is running");
        Ok(())
    }

    /// Asks the process for its state.
    pub async fn state(&self) -> State {
        match timeout(ANSWER_TIMEOUT, self.ask()).await {
            Ok(Ok(state)) => state,
            Ok(Err(error)) => State::NotReady(format!("{error:#}")),
            Err(_) => State::NotReady("it does not answer".to_owned()),
        }
    }

    /// Fetches the member's metrics page.
    ///
    /// # Errors
    /// The process does not answer.
    pub async fn metrics(&self) -> anyhow::Result<String> {
        self.page("/metrics").await
    }

    async fn page(&self, path: &str) -> anyhow::Result<String> {
        self.http.get(&self.address(Port::Http), path).await
    }

    async fn ask(&self) -> anyhow::Result<State> {
        let path = match self.spec.kind {
            ProcessKind::Bucket => {
                TcpStream::connect(self.address(Port::Api)).await?;
                return Ok(State::Ready);
            }
            ProcessKind::Etcd => "/health",
            ProcessKind::Holdfast(_) => "/readyz",
        };
        let page = self.page(path).await?;
        let (head, body) = page.split_once("\r\n\r\n").unwrap_or((&page, ""));
        Ok(match body.trim() {
            _ if head.contains(" 200 ") => State::Ready,
            other => State::NotReady(other.to_owned()),
        })
    }
}
