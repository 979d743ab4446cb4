//! Hosts that run a log-node: the journal, the state machine and the gRPC service that ship, on a
//! simulated disk.

use std::{path::Path, sync::Arc, time::Duration};

use holdfast_disk::{Disk, SimDisk};
use holdfast_journal::{ExpectedIdentity, Journal, stored_identity};
use holdfast_log_maintenance::{Dependencies, Maintenance};
use holdfast_log_node::{
    Device, LogNode, Options, Registration, detect_old_copy,
    grpc::{self, Service},
    keep_registered, register,
};
use holdfast_log_store::LogStore;
use holdfast_runtime::Shutdown;
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{NodeImage, StorageId, Zone, messages::ClusterId, node::NodeOptions};
use parking_lot::Mutex;
use turmoil::net::TcpListener;

use crate::{
    checker::Checker,
    device::{DIR, DiskSpeed, OpenJournal, SimDevice, healthy, see_all},
    meta::SimMetaStore,
    net::{PORT, SimConnect, incoming},
};

pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
/// Maximum bytes of entries that wait for a disk.
const PENDING_BYTES_MAX: u64 = 256 << 10;

/// One log-node: everything that outlives its process.
#[derive(Clone)]
pub(crate) struct SimNode {
    pub(crate) name: Arc<str>,
    pub(crate) zone: Zone,
    pub(crate) disk_speed: DiskSpeed,
    pub(crate) state: Arc<Mutex<NodeState>>,
}

pub(crate) struct NodeState {
    pub(crate) disk: SimDisk,
    pub(crate) storage: StorageId,
    /// This disk may lose data.
    pub(crate) may_lose_data: bool,
    /// The disk has lost data, and is replaced when the node crashes.
    pub(crate) has_lost_data: bool,
    /// Number of starts so far; each has its own random numbers.
    pub(crate) lives: u64,
    /// An earlier copy of the disk, and its generation.
    pub(crate) snapshot: Option<(SimDisk, u64)>,
    pub(crate) opened: Option<OpenJournal>,
    /// What the disk holds intact, while no process runs.
    pub(crate) image: NodeImage,
    /// The process ended because the disk could not be opened.
    pub(crate) could_not_start: bool,
    /// The disk fails for a while.
    pub(crate) is_failing: bool,
}

impl SimNode {
    pub(crate) fn new(n: usize, zone: &str, (seed, sync_max): (u64, Duration)) -> Self {
        let disk = SimDisk::new(seed);
        disk.set_faults(healthy());
        Self {
            name: format!("log-{n}").into(),
            zone: Zone(zone.into()),
            disk_speed: DiskSpeed::new(sync_max),
            state: Arc::new(Mutex::new(NodeState {
                disk,
                storage: StorageId([n as u8 + 1; 16]),
                may_lose_data: false,
                has_lost_data: false,
                lives: 0,
                snapshot: None,
                opened: None,
                image: NodeImage::default(),
                could_not_start: false,
                is_failing: false,
            })),
        }
    }

    /// Replaces the disk by an empty one.
    pub(crate) fn replace_disk(&self, storage: StorageId, seed: u64) {
        let state = &mut *self.state.lock();
        state.disk = SimDisk::new(seed);
        state.disk.set_faults(healthy());
        state.storage = storage;
        state.has_lost_data = false;
        state.snapshot = None;
        state.could_not_start = false;
        state.is_failing = false;
        state.image = NodeImage::default();
    }

    /// The process: opens the disk, registers the node, and serves until the simulation ends it.
    pub(crate) async fn run(
        self,
        meta: SimMetaStore,
        objects: LogStore,
        checker: Checker,
        seed: u64,
    ) -> turmoil::Result {
        let options = options();
        let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
        let (disk, storage, seed) = {
            let state = &mut *self.state.lock();
            state.lives += 1;
            let seed = seed ^ state.lives << 8;
            (state.disk.clone(), state.storage, seed)
        };
        let owner = ExpectedIdentity {
            cluster: CLUSTER,
            storage: None,
            fresh: (storage, storage.0),
        };
        let store = meta.of_host(&self.name, seed);
        let stored = stored_identity(&disk, Path::new(DIR)).map_err(|e| e.to_string());
        if let Ok(Some(stored)) = &stored {
            detect_old_copy(&*store, &self.name, stored).await?;
        }
        let on: Arc<dyn Disk> = Arc::new(disk.clone());
        let opened = stored
            .and_then(|_| {
                Journal::open(on, Path::new(DIR), &owner, &options.journal)
                    .map_err(|e| e.to_string())
            })
            .and_then(|(journal, found)| see_all(&journal, &checker).map(|()| (journal, found)));
        let (journal, recovered) = match opened {
            Ok(opened) => opened,
            Err(problem) => {
                self.cannot_start(&checker, &problem);
                return Ok(());
            }
        };
        let identity = recovered.identity;
        {
            let state = self.state.lock();
            if !state.has_lost_data && !recovered.damage.is_empty() {
                let problem = format!("{} is damaged: {:?}", self.name, recovered.damage);
                checker.violated(13, ChannelId(0), problem);
            }
        }
        let (device, handle) = SimDevice::start(
            &self.name,
            journal,
            (disk, self.disk_speed.clone()),
            &checker,
            (seed, PENDING_BYTES_MAX),
        );
        self.state.lock().opened = Some(handle);
        let device: Arc<dyn Device> = Arc::new(device);
        let registration = Registration {
            node: Arc::clone(&self.name),
            address: format!("{}:{PORT}", self.name).into(),
            zone: self.zone.clone(),
            free_bytes: 1 << 40,
            total_bytes: 1 << 40,
        };
        let data_loss = register(&*store, &registration, &identity).await?;
        if data_loss {
            checker.distrust(identity.storage);
            let state = &mut *self.state.lock();
            if !state.has_lost_data {
                let problem = format!(
                    "{} was registered with data loss, but has lost nothing",
                    self.name
                );
                checker.violated(13, ChannelId(0), problem);
            }
        }
        checker.note(format_args!(
            "{} serves, generation {}, data loss {data_loss}",
            self.name, identity.generation
        ));
        let running = Shutdown::new();
        let node = LogNode::start(
            &options,
            NodeOptions {
                cluster: CLUSTER,
                node: Arc::clone(&self.name),
                storage: identity.storage,
                generation: identity.generation,
                data_loss,
                pending_bytes_max: options.pending_bytes_max,
                read_entries_max: options.read_entries_max,
                recent_bytes_max: options.recent_bytes_max,
            },
            Arc::clone(&device),
            &running,
        );
        running.spawn(keep_registered(
            Arc::clone(&store),
            Arc::clone(&self.name),
            Arc::clone(&device),
            node.disk_failed(),
            options.generation_interval,
            running.clone(),
        ));
        let maintenance = Maintenance::new(
            maintenance(),
            Dependencies {
                meta: store,
                connect: Arc::new(SimConnect),
                cluster: CLUSTER,
                node: Arc::clone(&self.name),
                log_node: node.clone(),
                device: Arc::clone(&device),
                objects: Some(objects),
            },
        );
        running.spawn(maintenance.run(running.clone()));
        let service = Service::new(node, self.zone.clone(), device).into_server();
        grpc::server()
            .add_service(service)
            .serve_with_incoming(incoming(listener))
            .await?;
        Ok(())
    }
}

fn options() -> Options {
    Options {
        generation_interval: Duration::from_millis(700),
        pending_bytes_max: PENDING_BYTES_MAX,
        read_entries_max: 64,
        // So little that readers need the disk as well.
        recent_bytes_max: 4 << 10,
        journal: holdfast_journal::Options {
            file_bytes: 256 << 10,
            batch_bytes_max: 64 << 10,
            spares_max: 2,
            ..holdfast_journal::Options::default()
        },
        ..Options::default()
    }
}

/// The settings that ship, with shorter times.
fn maintenance() -> holdfast_log_maintenance::Options {
    holdfast_log_maintenance::Options {
        pass_interval: Duration::from_millis(800),
        loss_grace: Duration::from_secs(2),
        progress_timeout: Duration::from_secs(2),
        store_retry_pause: Duration::from_millis(500),
        local_bytes_max: 64 << 10,
        local_age_max: Duration::from_secs(3),
        garbage_interval: Duration::from_secs(2),
        garbage_grace: Duration::from_secs(4),
        scrub_interval: Duration::from_secs(5),
        ..holdfast_log_maintenance::Options::default()
    }
}

impl SimNode {
    fn cannot_start(&self, checker: &Checker, problem: &str) {
        let problem = format!("{} cannot start: {problem}", self.name);
        checker.note(format_args!("{problem}"));
        let state = &mut *self.state.lock();
        state.could_not_start = true;
        // Failing to open the journal is allowed only if the disk has lost data, or is failing at
        // present.
        if !state.has_lost_data && !state.is_failing {
            checker.violated(13, ChannelId(0), problem);
        }
    }

    /// The disk of this node, and what it holds intact.
    pub(crate) fn image(&self) -> (StorageId, NodeImage) {
        let state = self.state.lock();
        let running = state.opened.as_ref().and_then(OpenJournal::image);
        (
            state.storage,
            running.unwrap_or_else(|| state.image.clone()),
        )
    }
}
