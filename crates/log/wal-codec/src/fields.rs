//! Fields that requests and replies share, and the error for one that is wrong.

use holdfast_proto::internal::log_node as pb;
use holdfast_types::{Epoch, Lsn};
use holdfast_wal_protocol::{
    Copies, CopyHolder, Entry, LegacyFields, SegmentOpen, StorageId, Zone,
};

/// Maximum number of log-nodes that a message may name as holders of one log segment.
const HOLDERS_MAX: usize = 16;

/// A message that no node sends: damaged, forged, or from an unknown version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Malformed {
    /// The field.
    pub field: &'static str,
    /// What is wrong with the field.
    pub problem: &'static str,
}

pub(crate) fn malformed(field: &'static str, problem: &'static str) -> Malformed {
    Malformed { field, problem }
}

pub(crate) fn absent(field: &'static str) -> Malformed {
    malformed(field, "absent, or of a kind this version doesn't know")
}

pub(crate) fn id_bytes(field: &'static str, bytes: &[u8]) -> Result<[u8; 16], Malformed> {
    bytes
        .try_into()
        .map_err(|_| malformed(field, "not 16 bytes"))
}

pub(crate) fn storage(field: &'static str, bytes: &[u8]) -> Result<StorageId, Malformed> {
    id_bytes(field, bytes).map(StorageId)
}

pub(crate) fn bytes_of(id: [u8; 16]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&id)
}

pub(crate) fn entry_to_wire(entry: &Entry) -> pb::Entry {
    pb::Entry {
        lsn: entry.lsn.0,
        tick: entry.legacy.timestamp,
        request: entry
            .legacy
            .request
            .map(|(client, sequence)| pb::RequestId { client, sequence }),
        payload: entry.payload.clone(),
        checksum: entry.checksum,
    }
}

pub(crate) fn entry_from_wire(entry: pb::Entry) -> Entry {
    let pb::Entry {
        lsn,
        tick,
        request,
        payload,
        checksum,
    } = entry;
    Entry {
        lsn: Lsn(lsn),
        legacy: LegacyFields {
            timestamp: tick,
            request: request.map(|pb::RequestId { client, sequence }| (client, sequence)),
        },
        payload,
        checksum,
    }
}

pub(crate) fn open_to_wire(open: &SegmentOpen) -> pb::SegmentOpen {
    let holder = |holder: &CopyHolder| pb::CopyHolder {
        node: holder.node.to_string(),
        storage: bytes_of(holder.storage.0),
        zone: holder.zone.0.to_string(),
    };
    pb::SegmentOpen {
        epoch: open.epoch.0,
        first: open.first.0,
        holders: open.copies.holders.iter().map(holder).collect(),
        quorum: open.copies.quorum as u32,
        zones: open.copies.zones as u32,
    }
}

pub(crate) fn open_from_wire(open: pb::SegmentOpen) -> Result<SegmentOpen, Malformed> {
    let pb::SegmentOpen {
        epoch,
        first,
        holders,
        quorum,
        zones,
    } = open;
    if holders.is_empty() || holders.len() > HOLDERS_MAX {
        return Err(malformed("open.holders", "none, or too many"));
    }
    if quorum == 0 || quorum as usize > holders.len() || zones as usize > holders.len() {
        return Err(malformed(
            "open.quorum",
            "more than there are holders, or 0",
        ));
    }
    if first == 0 {
        return Err(malformed("open.first", "0 is no position"));
    }
    let holders = holders
        .into_iter()
        .map(|holder| {
            let pb::CopyHolder {
                node,
                storage: disk,
                zone,
            } = holder;
            Ok(CopyHolder {
                node: node.into(),
                storage: storage("open.holders.storage", &disk)?,
                zone: Zone(zone.into()),
            })
        })
        .collect::<Result<_, Malformed>>()?;
    Ok(SegmentOpen {
        epoch: Epoch(epoch),
        first: Lsn(first),
        copies: Copies {
            holders,
            quorum: quorum as usize,
            zones: zones as usize,
        },
    })
}
