//! A machine with one server process, which is started again when it exits by itself.

use std::{
    cell::{Cell, RefCell},
    fs,
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use holdfast_sim_os::{Machine, Process};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{Done, Settings, program, world::ROOT_LOGIN};

/// The `roles` of a standalone server.
pub const STANDALONE: &str = "standalone";
/// The port at which the nodes of a cluster call each other.
pub(crate) const RPC_PORT: u16 = 19_531;
/// The port of a log-node.
pub(crate) const LOG_PORT: u16 = 19_540;

/// A standalone server, or a node of a cluster.
pub struct Node {
    /// The name of the node and of its machine.
    pub name: String,
    /// [`STANDALONE`], `all`, or one role.
    pub roles: &'static str,
    /// The machine that the node runs on.
    pub machine: Machine,
    /// The settings for the node's next start.
    pub settings: RefCell<Settings>,
    config: PathBuf,
    /// All processes that the node has had so far.
    processes: RefCell<Vec<Process>>,
    is_wanted: Cell<bool>,
    holds: Cell<u32>,
}

impl Node {
    pub(crate) fn new(
        name: &str,
        roles: &'static str,
        machine: Machine,
        config: PathBuf,
        settings: Settings,
    ) -> Self {
        let node = Self {
            name: name.to_owned(),
            roles,
            machine,
            settings: settings.into(),
            config,
            processes: RefCell::default(),
            is_wanted: Cell::new(false),
            holds: Cell::new(0),
        };
        node.set("data_dir", node.data_dir().to_string_lossy());
        node.set("grpc_address", node.address().to_string());
        node.set("http_address", node.http_address().to_string());
        if roles == STANDALONE {
            node.set("wal.segment_bytes", "64KiB");
            node.set("wal.reserve_bytes", "1MiB");
        } else {
            node.set("node", name);
            node.set("roles", vec![roles]);
            node.set("rpc_address", format!("{}:{RPC_PORT}", machine.ip()));
            node.set("log_node_address", format!("{}:{LOG_PORT}", machine.ip()));
            node.set("shutdown_delay", "0s");
            node.set("log_node.journal.file_bytes", 1 << 20);
            node.set("log_node.journal.batch_bytes_max", 128 << 10);
            node.set("log_node.journal.group_bytes_max", 256 << 10);
        }
        node
    }

    /// Changes a setting for the node's next start.
    pub fn set(&self, key: &str, value: impl Into<serde_json::Value>) {
        self.settings.borrow_mut().set(key, value);
    }

    /// Whether the node has `role`.
    pub fn has(&self, role: &str) -> bool {
        [role, "all", STANDALONE].contains(&self.roles)
    }

    /// The address of the node's public API.
    pub fn address(&self) -> SocketAddr {
        (self.machine.ip(), 19530).into()
    }

    /// The address of the node's HTTP port.
    pub fn http_address(&self) -> SocketAddr {
        (self.machine.ip(), 9091).into()
    }

    /// The node's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.machine.dir().join("data")
    }

    /// Writes the node's settings to a file that no fault reaches, and returns the path.
    pub fn config(&self) -> String {
        fs::write(&self.config, self.settings.borrow().to_string()).expect("its folder exists");
        self.config.to_string_lossy().into_owned()
    }

    /// The node's current process, unless it has exited.
    pub fn process(&self) -> Option<Process> {
        let last = self.processes.borrow().last().copied();
        last.filter(|process| process.exit_code().is_none())
    }

    /// All processes that the node has had so far.
    pub fn processes(&self) -> Vec<Process> {
        self.processes.borrow().clone()
    }

    /// Whether the node has a process, which may be paused.
    pub fn is_running(&self) -> bool {
        self.process().is_some()
    }

    /// Starts the node, and restarts it from here on whenever it exits.
    pub fn start(&self) {
        self.is_wanted.set(true);
        self.supervise();
    }

    /// Kills the node. It stays down until [`Self::start`], whatever faults begin or end.
    pub fn kill(&self) {
        self.is_wanted.set(false);
        if let Some(process) = self.process() {
            process.kill();
        }
    }

    /// Keeps the node from starting while `outage` runs.
    pub async fn hold<T>(&self, outage: impl Future<Output = T>) -> T {
        self.holds.set(self.holds.get() + 1);
        let result = outage.await;
        self.holds.set(self.holds.get() - 1);
        self.supervise();
        result
    }

    /// Starts a process if one is missing, and says whether it did.
    pub(crate) fn supervise(&self) -> bool {
        let is_missing = self.is_wanted.get() && self.holds.get() == 0 && !self.is_running();
        if is_missing {
            let command = if self.roles == STANDALONE {
                STANDALONE
            } else {
                "server"
            };
            let process = program::spawn(
                self.machine,
                &self.name,
                &[command, "--config", &self.config()],
            );
            self.processes.borrow_mut().push(process);
        }
        is_missing
    }

    /// Fails with the reason if the node is not ready.
    pub async fn ready(&self) -> Done {
        let (status, text) = self.http("GET", "/readyz", "").await?;
        ensure!(status == 200, "{}: {}", self.name, text.trim());
        Ok(())
    }

    /// Sends an HTTP request with a JSON or empty body to the node, as `root`. Returns the status
    /// and the body of the answer.
    pub async fn http(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        self.exchange(self.http_address(), method, path, body).await
    }

    /// Makes a call of the REST API, such as `entities/query`, and returns the `data` of its answer.
    pub async fn rest(
        &self,
        route: &str,
        request: &serde_json::Value,
    ) -> anyhow::Result<serde_json::Value> {
        let path = format!("/v2/vectordb/{route}");
        let (_, body) = self
            .exchange(self.address(), "POST", &path, &request.to_string())
            .await?;
        let mut answer: serde_json::Value = serde_json::from_str(&body)?;
        ensure!(answer["code"] == 0, "{route} at {}: {answer}", self.name);
        Ok(answer["data"].take())
    }

    async fn exchange(
        &self,
        address: SocketAddr,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, String)> {
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {ROOT_LOGIN}\r\n\
             Accept-Type-Allow-Int64: true\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut answer = String::new();
        let exchange = timeout(Duration::from_secs(10), async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(request.as_bytes()).await?;
            stream.read_to_string(&mut answer).await
        });
        let silent = || format!("{} does not answer", self.name);
        exchange.await.with_context(silent)?.with_context(silent)?;
        let (head, body) = answer.split_once("\r\n\r\n").with_context(silent)?;
        let status = head.split(' ').nth(1).with_context(silent)?;
        Ok((status.parse()?, body.to_owned()))
    }
}
