//! Names of the objects in a log store.
//!
//! ```text
//! <cluster>/wal/<log>/<segment>/<disk>-<start>-<attempt>/0, 1, ..., manifest
//! <cluster>/wal/<log>/lists/<list before>-<writer>-<start>-<attempt>
//! ```
//!
//! The names begin with the cluster, so that a process that was given another cluster's metadata by
//! mistake does not mistake these objects for garbage. They include the generation of the
//! uploader's disk and the attempt's number, so that no two attempts share a folder.

use std::fmt;

use holdfast_types::{ChannelId, LogSegment};
use holdfast_wal_protocol::{
    StorageId,
    messages::{ClusterId, ProcessId},
    meta::ManifestRef,
};

/// Name of a log manifest in its folder.
pub const MANIFEST: &str = "manifest";

const LISTS: &str = "lists";

/// One attempt to upload a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The storage id of the uploader's disk.
    pub storage: StorageId,
    /// The generation of the uploader's disk.
    pub generation: u64,
    /// Number of the attempt within the disk's generation.
    pub number: u64,
}

impl Attempt {
    /// The attempt of a segment that a bootstrap rebuilds from the archive. It comes from no disk, and
    /// the segment number is new, so one fixed attempt is enough.
    pub const REBUILT: Self = Self {
        storage: StorageId([0; 16]),
        generation: 0,
        number: 0,
    };
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.storage, self.generation, self.number)
    }
}

/// The common prefix of the objects of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The prefix, including the final slash.
    pub path: String,
}

/// The common prefix of all objects of a cluster's logs.
#[must_use]
pub fn root(cluster: ClusterId) -> String {
    format!("{cluster}/wal")
}

/// The parsed object name of a segment list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListName {
    /// The log.
    pub log: ChannelId,
    /// Identifies the list that this one was to replace.
    replaces: String,
}

impl ListName {
    /// Whether the metadata could still record this list while it refers to `current`. A list is
    /// only recorded in place of the list that it was written to replace, and a replaced list never
    /// becomes current again.
    #[must_use]
    pub fn may_follow(&self, current: Option<&ManifestRef>) -> bool {
        self.replaces == list_id(current)
    }

    /// Parses an object's name. `None` if it is not that of a list.
    pub(crate) fn of(cluster: ClusterId, name: &str) -> Option<Self> {
        let rest = name.strip_prefix(&root(cluster))?.strip_prefix('/')?;
        let (log, rest) = rest.split_once('/')?;
        let attempt = rest.strip_prefix(LISTS)?.strip_prefix('/')?;
        let (replaces, by) = attempt.split_once('-')?;
        let ours = !by.is_empty() && !by.contains('/');
        let log = log.parse().ok().filter(|_| ours)?;
        Some(Self {
            log: ChannelId(log),
            replaces: replaces.to_owned(),
        })
    }
}

fn list_id(list: Option<&ManifestRef>) -> String {
    match list {
        Some(list) => format!("{:08x}", crc32c::crc32c(list.key.as_bytes())),
        None => "first".to_owned(),
    }
}

/// The name of a list that replaces `before`. The writer's name is hashed, because it may contain
/// characters that object names cannot have.
#[must_use]
pub(crate) fn list(
    cluster: ClusterId,
    log: ChannelId,
    before: Option<&ManifestRef>,
    writer: &ProcessId,
    attempt: u64,
) -> String {
    let ProcessId { node, incarnation } = writer;
    let root = root(cluster);
    let before = list_id(before);
    let node = crc32c::crc32c(node.as_bytes());
    format!("{root}/{log}/{LISTS}/{before}-{node:08x}-{incarnation:x}-{attempt}")
}

impl Folder {
    /// The folder of an attempt.
    #[must_use]
    pub fn new(cluster: ClusterId, log: ChannelId, segment: LogSegment, attempt: Attempt) -> Self {
        Self {
            log,
            segment,
            path: format!("{}/{log}/{:020}/{attempt}/", root(cluster), segment.0),
        }
    }

    /// The folder that an object is in. `None` if the name does not belong to a log store.
    #[must_use]
    pub fn of(cluster: ClusterId, name: &str) -> Option<Self> {
        let rest = name.strip_prefix(&root(cluster))?.strip_prefix('/')?;
        let mut parts = rest.split('/');
        let log = parts.next()?.parse().ok()?;
        let segment = parts.next()?.parse().ok()?;
        let attempt = parts.next()?;
        let object = parts.next()?;
        let ours = object == MANIFEST || object.bytes().all(|b| b.is_ascii_digit());
        if !ours || attempt.is_empty() || object.is_empty() || parts.next().is_some() {
            return None;
        }
        let path = name.strip_suffix(object)?.to_owned();
        Some(Self {
            log: ChannelId(log),
            segment: LogSegment(segment),
            path,
        })
    }

    /// Name of the object with this number.
    #[must_use]
    pub fn part(&self, number: usize) -> String {
        format!("{}{number}", self.path)
    }

    /// Name of the log manifest.
    #[must_use]
    pub fn manifest(&self) -> String {
        format!("{}{MANIFEST}", self.path)
    }
}
