//! A survey as JSON. `holdfast ctl wal --json` prints it, so keys are never renamed.

use anyhow::bail;
use holdfast_types::ChannelId;
use holdfast_wal_protocol::meta::{Phase, SegmentState};
use serde_json::{Value, json};

use super::Survey;

impl Survey {
    /// The log-nodes and the logs.
    pub fn summary(&self) -> Value {
        let nodes = self.nodes.nodes.iter().map(|node| {
            let (state, free) = self.state(node);
            json!({
                "node": &*node.node, "zone": &*node.zone.0, "address": &*node.address, "state": state,
                "free_bytes": free.map(|f| f.0), "disk_bytes": free.map(|f| f.1),
                "generation": node.generation, "storage": node.storage.to_string(),
            })
        });
        let logs = self.logs.iter().map(|(log, view)| {
            let (head, segments) = (view.head.as_ref(), || view.segments.values());
            let phase = head.map_or("never opened", |head| match head.phase {
                Phase::Open => "open",
                Phase::Recovering => "recovering",
            });
            let stored = segments().filter(|d| matches!(d.state, SegmentState::Tiered { .. }));
            let copies = segments().filter(|d| !d.is_settled()).map(|d| d.copies.holders.len());
            json!({
                "log": log.0, "epoch": head.map_or(0, |head| head.epoch.0),
                "writer": head.map_or("-".to_owned(), |head| head.owner.to_string()), "phase": phase,
                "segments": view.segments.len(), "stored": stored.count(),
                "first": segments().next().map_or(0, |d| d.first.0), "copies": copies.min().unwrap_or(0),
                "under_replicated": self.under_replicated(*log, view),
            })
        });
        json!({ "nodes": Vec::from_iter(nodes), "logs": Vec::from_iter(logs), "damaged": self.damaged_logs() })
    }

    /// The segments of a log, and their copies.
    ///
    /// # Errors
    /// There is no such log, or its metadata are damaged.
    pub fn segments(&self, log: ChannelId) -> anyhow::Result<Value> {
        if let Some(bad) = self.damaged.get(&log) {
            bail!("log {log} cannot be read: {bad}");
        }
        let Some(view) = self.logs.get(&log) else {
            bail!("there is no log {log}: holdfast ctl wal status lists them");
        };
        let segments = view.segments.iter().map(|(segment, descriptor)| {
            let (state, end) = match &descriptor.state {
                SegmentState::Open => ("open", None),
                SegmentState::Sealed { end } => ("ended", Some(end.0)),
                SegmentState::Tiered { end, .. } => ("in object storage", Some(end.0)),
            };
            let copies = descriptor.copies.holders.iter().map(|holder| {
                json!({
                    "node": &*holder.node, "zone": &*holder.zone.0, "storage": holder.storage.to_string(),
                    "last": self.last_entry(log, *segment, holder).map(|l| l.0),
                })
            });
            json!({
                "segment": segment.0, "epoch": descriptor.epoch.0, "first": descriptor.first.0,
                "end": end, "state": state, "copies": Vec::from_iter(copies),
            })
        });
        Ok(json!({ "log": log.0, "segments": Vec::from_iter(segments) }))
    }
}
