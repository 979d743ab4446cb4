//! A log-node's disk. It stores either whole records, or bytes under the real journal.

mod bytes;
mod records;

use std::collections::VecDeque;

use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry, NodeImage, NodeRecord, StorageId,
    invariants::Invariants,
    messages::Reject,
    node::{FreeSpace, Ticket},
};

use crate::rng::Rng;
use bytes::ByteDisk;
use records::RecordDisk;

/// Writes that were submitted but not synced.
pub(crate) type Pending = VecDeque<(Ticket, Vec<NodeRecord>)>;

pub(crate) struct Disk {
    pub(crate) storage: StorageId,
    kind: Kind,
}

enum Kind {
    Records(RecordDisk),
    Bytes(Box<ByteDisk>),
}

/// The result of a sync.
pub(crate) enum Synced {
    /// Everything is durable.
    Done,
    /// The disk was too full for some of the writes. All submitted writes are decided, and this is
    /// the durable state.
    Full(NodeImage),
    /// The disk failed.
    Failed,
}

/// Why a disk cannot be opened.
pub(crate) enum OpenError {
    /// The disk is too full for what a start must write.
    Full,
    /// The journal's error.
    Broken(String),
}

/// What a start finds on the disk.
pub(crate) struct Found {
    pub(crate) image: NodeImage,
    /// The disk's generation before this start.
    pub(crate) generation: u64,
    /// Whether the disk lost a record without a trace, as if it had never been written.
    pub(crate) damaged: bool,
}

impl Disk {
    pub(crate) fn of_records(storage: StorageId) -> Self {
        let kind = Kind::Records(RecordDisk::empty(storage));
        Self { storage, kind }
    }

    pub(crate) fn of_bytes(storage: StorageId, seed: u64) -> Self {
        let kind = Kind::Bytes(Box::new(ByteDisk::empty(storage, seed)));
        Self { storage, kind }
    }

    /// An empty disk of the same kind.
    pub(crate) fn another(&self, storage: StorageId, rng: &mut Rng) -> Self {
        match &self.kind {
            Kind::Records(_) => Self::of_records(storage),
            Kind::Bytes(_) => Self::of_bytes(storage, rng.next()),
        }
    }

    /// A copy of everything that is durable.
    pub(crate) fn copy(&self, rng: &mut Rng) -> Self {
        let kind = match &self.kind {
            Kind::Records(records) => Kind::Records(records.clone()),
            Kind::Bytes(bytes) => Kind::Bytes(Box::new(bytes.copy(rng.next()))),
        };
        Self {
            storage: self.storage,
            kind,
        }
    }

    /// Opens the disk.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(crate) fn open(&mut self, invariants: &mut Invariants) -> Result<Found, OpenError> {
        match &mut self.kind {
            Kind::Records(records) => Ok(Found {
                image: records.image.clone(),
                generation: records.generation,
                damaged: records.damaged,
            }),
            Kind::Bytes(bytes) => bytes.open(invariants),
        }
    }

    pub(crate) fn generation(&self) -> u64 {
        match &self.kind {
            Kind::Records(records) => records.generation,
            Kind::Bytes(bytes) => bytes.generation,
        }
    }

    /// Whether an operator must replace the disk.
    pub(crate) fn is_damaged(&self) -> bool {
        match &self.kind {
            Kind::Records(records) => records.damaged,
            Kind::Bytes(bytes) => bytes.damaged,
        }
    }

    /// Stores the generation of this start. A journal counts its starts itself.
    pub(crate) fn started(&mut self, generation: u64) {
        if let Kind::Records(records) = &mut self.kind {
            records.generation = generation;
        }
    }

    /// Whether the generation can be raised while the node runs.
    pub(crate) fn can_raise_generation(&self) -> bool {
        matches!(self.kind, Kind::Records(_))
    }

    /// Syncs everything up to the ticket.
    pub(crate) fn sync(
        &mut self,
        pending: &mut Pending,
        through: Ticket,
        fail: bool,
        (rng, invariants): (&mut Rng, &mut Invariants),
    ) -> Synced {
        match &mut self.kind {
            Kind::Records(records) => {
                let part = if fail { some_of(pending, rng) } else { through };
                records.sync(pending, part, invariants);
                if fail { Synced::Failed } else { Synced::Done }
            }
            Kind::Bytes(bytes) => bytes.sync(pending, through, fail, invariants),
        }
    }

    /// The process or the machine crashes. Some of the unsynced writes may survive. `idle` means
    /// that nothing was written for a while.
    pub(crate) fn crash(
        &mut self,
        pending: &mut Pending,
        idle: bool,
        (rng, invariants): (&mut Rng, &mut Invariants),
    ) {
        let part = some_of(pending, rng);
        match &mut self.kind {
            Kind::Records(records) => records.sync(pending, part, invariants),
            Kind::Bytes(bytes) => bytes.crash(pending, part, idle, rng),
        }
        pending.clear();
    }

    pub(crate) fn read(
        &self,
        (log, segment): (ChannelId, LogSegment),
        (from, through): (Lsn, Lsn),
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Reject> {
        match &self.kind {
            Kind::Records(records) => Ok(records.read(log, segment, from, through, bytes_max)),
            Kind::Bytes(bytes) => bytes.read((log, segment), (from, through), bytes_max),
        }
    }

    /// Sets how much of the disk is free. Returns false if the disk does not measure its space.
    pub(crate) fn set_free_space(&mut self, free_space: FreeSpace, rng: &mut Rng) -> bool {
        match &mut self.kind {
            Kind::Records(_) => false,
            Kind::Bytes(bytes) => {
                bytes.set_free_space(free_space, rng);
                true
            }
        }
    }

    /// How full the disk says it is. `None` if it does not measure its space.
    pub(crate) fn free_space(&self) -> Option<FreeSpace> {
        match &self.kind {
            Kind::Records(_) => None,
            Kind::Bytes(bytes) => Some(bytes.free_space()),
        }
    }

    /// Silently misdirects one of the next writes. Returns false if this kind of disk has no
    /// offsets.
    pub(crate) fn misdirect(&mut self, rng: &mut Rng) -> bool {
        match &mut self.kind {
            Kind::Records(_) => false,
            Kind::Bytes(bytes) => {
                bytes.misdirect(rng);
                true
            }
        }
    }

    /// Makes something on the disk unreadable. Returns the entry, if it is known.
    pub(crate) fn rot(&mut self, rng: &mut Rng) -> Option<(ChannelId, LogSegment, Lsn)> {
        match &mut self.kind {
            Kind::Records(records) => records.rot(rng),
            Kind::Bytes(bytes) => {
                bytes.rot(rng);
                None
            }
        }
    }
}

/// A random ticket up to which the writes survive a crash.
fn some_of(pending: &Pending, rng: &mut Rng) -> Ticket {
    let survive = rng.below(pending.len() as u64 + 1) as usize;
    survive
        .checked_sub(1)
        .and_then(|i| pending.get(i))
        .map_or(Ticket(0), |(ticket, _)| *ticket)
}
