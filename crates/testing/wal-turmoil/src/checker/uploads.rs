//! The log segments in object storage.

use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry,
    meta::{ManifestRef, SegmentState},
};

use super::{Checker, ObservedLog};

/// A log segment in object storage that was not checked yet.
pub(crate) struct Uploaded {
    pub(crate) segment: LogSegment,
    pub(crate) first: Lsn,
    pub(crate) end: Lsn,
    pub(crate) manifest: ManifestRef,
}

impl ObservedLog {
    fn unseen(&self) -> Option<Uploaded> {
        let mut segments = self.view.segments.iter();
        segments.find_map(|(segment, descriptor)| match &descriptor.state {
            SegmentState::Tiered { end, manifest, .. } if !self.uploads_seen.contains(segment) => {
                Some(Uploaded {
                    segment: *segment,
                    first: descriptor.first,
                    end: *end,
                    manifest: manifest.clone(),
                })
            }
            _ => None,
        })
    }

    /// Whether every log segment that was sealed before the faults ended is in object storage with
    /// the right entries.
    pub(super) fn is_stored(&self) -> bool {
        let mut before = self.view.segments.range(..self.segment_at_end);
        self.unseen().is_none() && before.all(|(_, descriptor)| descriptor.is_settled())
    }
}

impl Checker {
    /// The next log segment to check.
    pub(crate) fn unseen_upload(&self, log: ChannelId) -> Option<Uploaded> {
        self.observed().logs.entry(log).or_default().unseen()
    }

    /// Checks the entries that were read from an uploaded log segment.
    pub(crate) fn uploaded(&self, log: ChannelId, upload: &Uploaded, entries: &[Entry]) {
        let observed = &mut *self.observed();
        let segment = upload.segment;
        let first = upload.first;
        let end = upload.end;
        observed.note(format_args!("log {log}: segment {segment} is in objects"));
        observed.counts.uploaded += 1;
        let held = observed.invariants.uploaded(log, first, end, entries);
        observed.held(held);
        let state = observed.logs.entry(log).or_default();
        state.uploads_seen.insert(segment);
    }

    /// Reports that an uploaded log segment can't be read. It may have been trimmed meanwhile.
    pub(crate) fn not_uploaded(&self, log: ChannelId, upload: &Uploaded, problem: &str) {
        let current = self.unseen_upload(log);
        if current.is_some_and(|current| current.manifest == upload.manifest) {
            let segment = upload.segment;
            self.violated(
                9,
                log,
                format!("segment {segment} is not stored: {problem}"),
            );
        }
    }
}
