//! The contents of a log-node's disk, as keys in etcd. Log-nodes report to `holdfast bootstrap` this
//! way, so that it need not know their addresses.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_meta::{Versioned, keys::BOOTSTRAP};
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn, Timestamp};
use holdfast_wal_protocol::{
    LogImage, NodeImage, SegmentImage, StorageId,
    meta::{NodeRegistration, SegmentDescriptor, SegmentState},
};

/// What one log-node reports about its disk during a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskReport {
    pub(crate) node: NodeRegistration,
    pub(crate) image: NodeImage,
    /// The timestamp of the last record of each log, if it can be read.
    pub(crate) last_ts: BTreeMap<ChannelId, Timestamp>,
}

fn folder(storage: &str) -> String {
    format!("{BOOTSTRAP}/{storage}/")
}

impl DiskReport {
    /// Encodes the report as etcd keys. Write them in order: the last key marks the report as
    /// complete.
    pub(crate) fn keys(&self) -> Vec<(String, Bytes)> {
        let folder = folder(&self.node.storage.to_string());
        let mut keys = Vec::new();
        for (log, image) in &self.image.logs {
            let mut value = BytesMut::new();
            value.put_u64_le(image.promise.0);
            value.put_u64_le(image.trimmed.0);
            if let Some(ts) = self.last_ts.get(log) {
                value.put_u64_le(ts.0);
            }
            keys.push((format!("{folder}log/{log}"), value.freeze()));
            for (segment, held) in &image.segments {
                let key = format!("{folder}segment/{log}/{segment}");
                let value = encode(&key, held);
                keys.push((key, value));
            }
        }
        let key = format!("{folder}node");
        let value = self.node.encode(&key);
        keys.push((key, value));
        keys
    }

    /// All complete reports among these keys.
    pub(crate) fn read(items: &[Versioned]) -> anyhow::Result<Vec<Self>> {
        let mut disks: BTreeMap<&str, (Option<NodeRegistration>, NodeImage)> = BTreeMap::new();
        let mut times: BTreeMap<&str, BTreeMap<ChannelId, Timestamp>> = BTreeMap::new();
        for Versioned { key, value, .. } in items {
            let Some(rest) = key
                .strip_prefix(BOOTSTRAP)
                .and_then(|k| k.strip_prefix('/'))
            else {
                continue;
            };
            let parts: Vec<&str> = rest.split('/').collect();
            let damaged = || format!("etcd's key {key} is damaged");
            let (node, image) = disks.entry(parts[0]).or_default();
            match parts[1..] {
                ["node"] => *node = Some(NodeRegistration::decode(key, value)?),
                ["log", log] => {
                    let log = ChannelId(log.parse()?);
                    let image = image.logs.entry(log).or_default();
                    let mut value = value.clone();
                    image.promise = Epoch(value.try_get_u64_le().with_context(damaged)?);
                    image.trimmed = LogSegment(value.try_get_u64_le().with_context(damaged)?);
                    if let Ok(ts) = value.try_get_u64_le() {
                        times
                            .entry(parts[0])
                            .or_default()
                            .insert(log, Timestamp(ts));
                    }
                }
                ["segment", log, segment] => {
                    let log: &mut LogImage = image.logs.entry(ChannelId(log.parse()?)).or_default();
                    let held = decode(key, value.clone()).with_context(damaged)?;
                    log.segments.insert(LogSegment(segment.parse()?), held);
                }
                _ => anyhow::bail!("{}", damaged()),
            }
        }
        let complete = disks.into_iter().filter_map(|(disk, (node, image))| {
            Some(Self {
                node: node?,
                image,
                last_ts: times.remove(disk).unwrap_or_default(),
            })
        });
        Ok(complete.collect())
    }

    pub(crate) fn storage(&self) -> StorageId {
        self.node.storage
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.node.node
    }
}

fn encode(key: &str, held: &SegmentImage) -> Bytes {
    let SegmentImage {
        epoch,
        first,
        certain,
        possible,
        committed,
        end,
        copies,
    } = held;
    let descriptor = SegmentDescriptor {
        epoch: *epoch,
        first: *first,
        legacy_timestamp: 0,
        state: end.map_or(SegmentState::Open, |end| SegmentState::Sealed { end }),
        copies: copies.clone(),
    };
    let mut value = BytesMut::new();
    for position in [certain, possible, committed] {
        value.put_u64_le(position.0);
    }
    value.put(descriptor.encode(key));
    value.freeze()
}

fn decode(key: &str, mut value: Bytes) -> anyhow::Result<SegmentImage> {
    let mut position = || value.try_get_u64_le().map(Lsn);
    let certain = position()?;
    let possible = position()?;
    let committed = position()?;
    let descriptor = SegmentDescriptor::decode(key, &value)?;
    Ok(SegmentImage {
        epoch: descriptor.epoch,
        first: descriptor.first,
        certain,
        possible,
        committed,
        end: descriptor.end(),
        copies: descriptor.copies,
    })
}

#[cfg(test)]
mod tests {
    use holdfast_wal_protocol::{
        Copies,
        testing::{copies, nodes},
    };

    use super::*;

    #[test]
    fn a_report_is_read_once_it_is_complete() {
        let node = nodes(&["a"]).remove(0);
        let held = SegmentImage {
            epoch: Epoch(4),
            first: Lsn(10),
            certain: Lsn(20),
            possible: Lsn(21),
            committed: Lsn(19),
            end: None,
            copies: Copies {
                quorum: 1,
                zones: 1,
                ..copies([&node])
            },
        };
        let ended = SegmentImage {
            end: Some(Lsn(20)),
            ..held.clone()
        };
        let log = LogImage {
            promise: Epoch(5),
            segments: BTreeMap::from([(LogSegment(1), ended), (LogSegment(2), held)]),
            trimmed: LogSegment(0),
        };
        let report = DiskReport {
            node,
            image: NodeImage {
                logs: BTreeMap::from([(ChannelId(1), log)]),
            },
            last_ts: BTreeMap::from([(ChannelId(1), Timestamp(9))]),
        };
        let written = report.keys().into_iter().map(|(key, value)| Versioned {
            key,
            value,
            mod_revision: 1,
        });
        let mut written: Vec<Versioned> = written.collect();
        assert_eq!(DiskReport::read(&written).unwrap(), [report]);
        written.pop();
        assert_eq!(DiskReport::read(&written).unwrap(), []);
    }
}
