//! etcd and log-nodes as processes, with logs that this program writes and reads.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::bail;
use holdfast_log_store::LogStore;
use holdfast_meta::MetaStore;
use holdfast_meta_etcd::EtcdStore;
use holdfast_quorum_wal::{Components, Options, QuorumWal, TcpConnect, registry::cluster_id};
use holdfast_wal_protocol::messages::{ClusterId, ProcessId};

use crate::{
    cluster::{Cluster, Setup},
    member::{Member, ObjectStorage},
    process::Process,
    topology,
};

/// Maximum time for a log-node to become ready. Only a failing run waits this long.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of a log-node's small disk in bytes.
const SMALL_DISK: u64 = 768 << 20;

/// Options of a cluster.
#[derive(Clone, Debug)]
pub struct LogSetup {
    /// Number of log-nodes, spread over three zones.
    pub nodes: usize,
    /// Gives each process its own network namespace, and the last log-node a small disk that can be
    /// filled. Needs root.
    pub isolated: bool,
    /// Directory for all data; the system's temporary directory if `None`.
    pub dir: Option<PathBuf>,
    /// Size of a journal file in bytes.
    pub journal_file_bytes: u64,
    /// How often log-nodes run maintenance.
    pub maintenance: Maintenance,
}

/// How often log-nodes run maintenance: uploads, new copies, clean-up and scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    /// Very often, so that the log-nodes are ready for the next fault.
    Frequent,
    /// Never. Uploads would go to the disk that is measured, while in production object storage is
    /// elsewhere.
    Off,
}

impl Maintenance {
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            // Longer than any benchmark.
            Self::Off => &[("log_maintenance.pass_interval", "1day")],
            // Long enough that short faults do not trigger new copies, and short enough to be done
            // before the next fault.
            Self::Frequent => &[
                ("log_maintenance.pass_interval", "500ms"),
                ("log_maintenance.loss_grace", "5s"),
                ("log_maintenance.progress_timeout", "5s"),
                ("log_maintenance.store_retry_pause", "2s"),
                ("log_maintenance.local_age_max", "10s"),
                ("log_maintenance.garbage_interval", "5s"),
                ("log_maintenance.garbage_grace", "5s"),
                ("log_maintenance.scrub_interval", "20s"),
            ],
        }
    }
}

/// etcd and log-nodes. When this is dropped, all processes exit and their data is removed.
pub struct LogCluster {
    /// The processes: etcd, then the log-nodes.
    processes: Cluster,
    store: Arc<dyn MetaStore>,
    id: ClusterId,
    objects: Option<LogStore>,
    writers: AtomicU64,
}

impl LogCluster {
    /// Starts all processes and waits until they are ready.
    ///
    /// # Errors
    /// A process does not start; the error says which and why.
    pub async fn start(setup: &LogSetup) -> anyhow::Result<Self> {
        let small_disk = setup.isolated.then_some(SMALL_DISK);
        let mut settings = vec![(
            "log_node.journal.file_bytes".to_owned(),
            setup.journal_file_bytes.to_string(),
        )];
        let maintenance = setup.maintenance.settings().iter();
        settings.extend(maintenance.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        let processes = Cluster::start(&Setup {
            processes: topology::only_log_nodes(setup.nodes, small_disk),
            namespaces: setup.isolated,
            dir: setup.dir.clone(),
            port_base: None,
            secure: false,
            encrypted: false,
            settings,
        })
        .await?;
        let store: Arc<dyn MetaStore> = Arc::new(EtcdStore::connect(processes.etcd()).await?);
        let id = cluster_id(&*store).await?;
        let ObjectStorage::Folder(folder) = processes.objects() else {
            bail!("log-nodes without other roles keep their objects in a folder");
        };
        let objects = holdfast_log_store::Options {
            dir: folder.clone(),
            ..holdfast_log_store::Options::default()
        };
        Ok(Self {
            objects: LogStore::open(&objects, id)?,
            processes,
            store,
            id,
            writers: AtomicU64::new(1),
        })
    }

    /// The log-nodes.
    #[must_use]
    pub fn nodes(&self) -> &[Member] {
        &self.processes.members[1..]
    }

    /// The log-nodes, to stop them or to change their data.
    pub fn nodes_mut(&mut self) -> &mut [Member] {
        &mut self.processes.members[1..]
    }

    /// Starts a stopped log-node and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the log-node exits, or is not ready in time.
    pub async fn start_node(&mut self, node: usize) -> anyhow::Result<()> {
        let at = node + 1;
        self.processes.launch(at)?;
        self.processes.ready(READY_TIMEOUT, at..=at).await
    }

    /// The etcd process.
    #[must_use]
    pub fn etcd(&self) -> &Process {
        &self.processes.members[0].process
    }

    /// The metadata store.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn MetaStore> {
        &self.store
    }

    /// The directory with all data and logs.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.processes.dir()
    }

    /// Keeps the directory when this value is dropped, for inspection.
    pub fn keep(&mut self) {
        self.processes.keep();
    }

    /// Lines about panics in the logs of all processes.
    #[must_use]
    pub fn panics(&self) -> Vec<String> {
        self.processes.panics()
    }

    /// Opens the quorum log like a separate process would.
    ///
    /// # Errors
    /// The log cannot be opened.
    pub async fn wal(&self, options: Options) -> anyhow::Result<QuorumWal> {
        let incarnation = self.writers.fetch_add(1, Ordering::Relaxed);
        let components = Components {
            meta: Arc::clone(&self.store),
            connect: Arc::new(TcpConnect::default()),
            cluster: self.id,
            owner: ProcessId {
                node: "drill".into(),
                incarnation,
            },
            objects: self.objects.clone(),
        };
        Ok(QuorumWal::open(options, components).await?)
    }

    /// Runs `holdfast ctl wal` and returns its JSON output.
    ///
    /// # Errors
    /// The command fails, or its output is not JSON.
    pub async fn ctl(&self, words: &[&str]) -> anyhow::Result<serde_json::Value> {
        self.processes.ctl(&[&["wal"], words].concat()).await
    }
}
