//! The processes of a cluster, and the zone of each.

use std::time::Duration;

use crate::bucket::Delays;

/// The name of the S3 server with the second bucket.
pub(crate) const SECOND_BUCKET: &str = "s3-second";

/// The kind of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessKind {
    /// A member of etcd.
    Etcd,
    /// The S3 server.
    Bucket,
    /// `holdfast server` with this role, or with several that are separated by commas.
    Holdfast(&'static str),
}

/// What a process is, and where it runs.
#[derive(Clone, Debug)]
pub struct ProcessSpec {
    /// The process's name, unique in the cluster.
    pub name: String,
    /// The kind of process.
    pub kind: ProcessKind,
    /// The process's zone, 1 to 3. The bucket has zone 0, which is never cut off.
    pub zone: u8,
    /// Size in bytes of the process's own small disk, which a drill can fill. Needs root.
    pub small_disk: Option<u64>,
    /// Whether a drill can set the process's clock.
    pub has_fake_clock: bool,
    /// How long the process delays requests, if it is an S3 server.
    pub delays: Delays,
}

impl ProcessSpec {
    /// Whether this is a `holdfast` process with `role`.
    #[must_use]
    pub fn has(&self, role: &str) -> bool {
        match self.kind {
            ProcessKind::Holdfast(own) => own.split(',').any(|own| own == role),
            ProcessKind::Etcd | ProcessKind::Bucket => false,
        }
    }
}

/// Processes of one kind, one in each of these zones. Their names are `name` and the zone.
fn in_zones(
    name: &'static str,
    kind: ProcessKind,
    zones: &'static [u8],
) -> impl Iterator<Item = ProcessSpec> {
    zones.iter().map(move |zone| ProcessSpec {
        name: format!("{name}-{zone}"),
        kind,
        zone: *zone,
        small_disk: None,
        has_fake_clock: false,
        delays: Delays::default(),
    })
}

/// The processes of a whole cluster. Each `holdfast` process has one role, and most roles have two
/// processes.
#[must_use]
pub fn all_roles() -> Vec<ProcessSpec> {
    let kinds: [(&str, ProcessKind, &[u8]); 8] = [
        ("etcd", ProcessKind::Etcd, &[1, 2, 3]),
        ("s3", ProcessKind::Bucket, &[0]),
        ("log", ProcessKind::Holdfast("log-node"), &[1, 2, 3]),
        ("coordinator", ProcessKind::Holdfast("coordinator"), &[1, 2]),
        ("stream", ProcessKind::Holdfast("stream-node"), &[1, 2]),
        ("query", ProcessKind::Holdfast("query-node"), &[1, 2]),
        ("worker", ProcessKind::Holdfast("worker"), &[3]),
        ("proxy", ProcessKind::Holdfast("proxy"), &[1, 2]),
    ];
    let processes = kinds.into_iter();
    let processes = processes.flat_map(|(name, kind, zones)| in_zones(name, kind, zones));
    processes.collect()
}

/// The processes of a small cluster: one etcd, and two servers with all roles but that of log-nodes.
#[must_use]
pub fn shared_roles() -> Vec<ProcessSpec> {
    const SERVING: &str = "proxy,coordinator,stream-node,query-node,worker";
    let kinds: [(&str, ProcessKind, &[u8]); 4] = [
        ("etcd", ProcessKind::Etcd, &[1]),
        ("s3", ProcessKind::Bucket, &[0]),
        ("log", ProcessKind::Holdfast("log-node"), &[1, 2, 3]),
        ("server", ProcessKind::Holdfast(SERVING), &[1, 2]),
    ];
    let processes = kinds.into_iter();
    let processes = processes.flat_map(|(name, kind, zones)| in_zones(name, kind, zones));
    processes.collect()
}

/// Adds an S3 server for a second bucket after the first one, as far away as another region.
pub(crate) fn add_second_bucket(processes: &mut Vec<ProcessSpec>) {
    if let Some(at) = processes.iter().position(|p| p.kind == ProcessKind::Bucket) {
        let second = ProcessSpec {
            name: SECOND_BUCKET.to_owned(),
            delays: processes[at].delays.plus(Duration::from_millis(80)),
            ..processes[at].clone()
        };
        processes.insert(at + 1, second);
    }
}

/// One etcd, and this many log-nodes in three zones. The last log-node can get a small disk.
#[must_use]
pub fn only_log_nodes(count: usize, small_disk: Option<u64>) -> Vec<ProcessSpec> {
    let zones = (1..=3).cycle();
    let log_nodes = (0..count).zip(zones).map(|(index, zone)| ProcessSpec {
        name: format!("log-{index}"),
        kind: ProcessKind::Holdfast("log-node"),
        zone,
        small_disk: small_disk.filter(|_| index + 1 == count),
        has_fake_clock: false,
        delays: Delays::default(),
    });
    in_zones("etcd", ProcessKind::Etcd, &[1])
        .chain(log_nodes)
        .collect()
}
