//! Encoding of each metadata record.

use bytes::Bytes;
use holdfast_types::{Epoch, LogSegment, Lsn};

use super::{
    BadRecord, LogHead, LostDisk, ManifestRef, NodeRegistration, NodeState, Phase,
    SegmentDescriptor, SegmentListRef, SegmentState,
};
use crate::{
    codec::{RecordReader, RecordWriter},
    copies::{Copies, CopyHolder, StorageId, Zone},
    messages::ProcessId,
};

const VERSION: u8 = 1;
/// Maximum number of holders in a descriptor.
const HOLDERS_MAX: u8 = 9;

impl LogHead {
    /// Encodes the record for `key`.
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let Self {
            epoch,
            owner,
            phase,
            segment,
        } = self;
        let mut w = RecordWriter::new(VERSION);
        w.u64(epoch.0);
        w.name(&owner.node);
        w.u64(owner.incarnation);
        w.u8(match phase {
            Phase::Recovering => 0,
            Phase::Open => 1,
        });
        w.u64(segment.0);
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`].
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let head = Self {
            epoch: Epoch(r.u64()?),
            owner: ProcessId {
                node: r.name()?,
                incarnation: r.u64()?,
            },
            phase: match r.u8()? {
                0 => Phase::Recovering,
                1 => Phase::Open,
                other => return Err(r.bad(format!("unknown phase {other}"))),
            },
            segment: LogSegment(r.u64()?),
        };
        r.end()?;
        Ok(head)
    }
}

impl SegmentDescriptor {
    /// Encodes the record for `key`.
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let Self {
            epoch,
            first,
            legacy_timestamp,
            state,
            copies,
        } = self;
        let mut w = RecordWriter::new(VERSION);
        w.u64(epoch.0);
        w.u64(first.0);
        w.u64(*legacy_timestamp);
        match state {
            SegmentState::Open => w.u8(0),
            SegmentState::Sealed { end } => {
                w.u8(1);
                w.u64(end.0);
            }
            SegmentState::Tiered { end, manifest } => {
                w.u8(2);
                w.u64(end.0);
                manifest.write(&mut w);
            }
        }
        write_copies(copies, &mut w);
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`].
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let descriptor = Self {
            epoch: Epoch(r.u64()?),
            first: Lsn(r.u64()?),
            legacy_timestamp: r.u64()?,
            state: match r.u8()? {
                0 => SegmentState::Open,
                1 => SegmentState::Sealed { end: Lsn(r.u64()?) },
                2 => SegmentState::Tiered {
                    end: Lsn(r.u64()?),
                    manifest: ManifestRef::read(&mut r)?,
                },
                other => return Err(r.bad(format!("unknown state {other}"))),
            },
            copies: read_copies(&mut r)?,
        };
        let dense = descriptor.first > Lsn(0)
            && descriptor
                .end()
                .is_none_or(|end| end >= descriptor.before() && end.0 < u64::MAX);
        if !dense {
            return Err(r.bad("the segment ends before it begins"));
        }
        r.end()?;
        Ok(descriptor)
    }
}

impl ManifestRef {
    fn write(&self, w: &mut RecordWriter) {
        let Self {
            key,
            bytes,
            checksum,
        } = self;
        w.name(key);
        w.u64(*bytes);
        w.u32(*checksum);
    }

    fn read(r: &mut RecordReader<'_>) -> Result<Self, BadRecord> {
        Ok(Self {
            key: r.name()?,
            bytes: r.u64()?,
            checksum: r.u32()?,
        })
    }
}

fn write_copies(copies: &Copies, w: &mut RecordWriter) {
    let Copies {
        holders,
        quorum,
        zones,
    } = copies;
    let small = |n: usize| u8::try_from(n).unwrap_or(u8::MAX);
    w.u8(small(*quorum));
    w.u8(small(*zones));
    w.u8(small(holders.len()));
    for CopyHolder {
        node,
        storage,
        zone,
    } in holders
    {
        w.name(node);
        w.id(storage.0);
        w.name(&zone.0);
    }
}

fn read_copies(r: &mut RecordReader<'_>) -> Result<Copies, BadRecord> {
    let quorum = r.u8()?;
    let zones = r.u8()?;
    let count = r.u8()?;
    if count > HOLDERS_MAX || quorum > count || quorum == 0 || zones > quorum {
        return Err(r.bad(format!(
            "{quorum} of {count} copies in {zones} zones cannot be satisfied"
        )));
    }
    let mut holders = Vec::with_capacity(count.into());
    for _ in 0..count {
        holders.push(CopyHolder {
            node: r.name()?,
            storage: StorageId(r.id()?),
            zone: Zone(r.name()?),
        });
    }
    Ok(Copies {
        holders,
        quorum: quorum.into(),
        zones: zones.into(),
    })
}

impl SegmentListRef {
    /// Encodes the record for `key`.
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let Self {
            through,
            end,
            manifest,
        } = self;
        let mut w = RecordWriter::new(VERSION);
        w.u64(through.0);
        w.u64(end.0);
        manifest.write(&mut w);
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`].
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let list_ref = Self {
            through: LogSegment(r.u64()?),
            end: Lsn(r.u64()?),
            manifest: ManifestRef::read(&mut r)?,
        };
        r.end()?;
        Ok(list_ref)
    }
}

impl NodeRegistration {
    /// Encodes the record for `key`.
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let Self {
            node,
            address,
            zone,
            storage,
            generation,
            state,
            free_bytes,
            total_bytes,
        } = self;
        let mut w = RecordWriter::new(VERSION);
        w.name(node);
        w.name(address);
        w.name(&zone.0);
        w.id(storage.0);
        w.u64(*generation);
        w.u8(match state {
            NodeState::ReadWrite => 0,
            NodeState::Drain => 1,
            NodeState::ReadOnly => 2,
            NodeState::DataLoss => 3,
        });
        w.u64(*free_bytes);
        w.u64(*total_bytes);
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`].
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let registration = Self {
            node: r.name()?,
            address: r.name()?,
            zone: Zone(r.name()?),
            storage: StorageId(r.id()?),
            generation: r.u64()?,
            state: match r.u8()? {
                0 => NodeState::ReadWrite,
                1 => NodeState::Drain,
                2 => NodeState::ReadOnly,
                3 => NodeState::DataLoss,
                other => return Err(r.bad(format!("unknown state {other}"))),
            },
            free_bytes: r.u64()?,
            total_bytes: r.u64()?,
        };
        r.end()?;
        Ok(registration)
    }
}

impl LostDisk {
    /// Encodes the record for `key`.
    #[must_use]
    pub fn encode(&self, key: &str) -> Bytes {
        let Self {
            storage,
            forfeit,
            reason,
        } = self;
        let mut w = RecordWriter::new(VERSION);
        w.id(storage.0);
        w.u8(u8::from(*forfeit));
        w.name(reason);
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`].
    pub fn decode(key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let lost = Self {
            storage: StorageId(r.id()?),
            forfeit: match r.u8()? {
                0 => false,
                1 => true,
                other => return Err(r.bad(format!("{other} is not a boolean"))),
            },
            reason: r.name()?,
        };
        r.end()?;
        Ok(lost)
    }
}
