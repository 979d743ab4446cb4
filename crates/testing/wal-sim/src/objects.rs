//! Object storage with uploads of sealed segments, each in its own folder. It may be unavailable,
//! or not exist at all.

use std::{collections::BTreeMap, time::Duration};

use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Entry,
    invariants::Violation,
    meta::{LogView, ManifestRef, SegmentState},
    reader::ReaderEvent,
};

use crate::world::{Event, META, Step, Tag, World};

/// Approximate maximum number of bytes that a reader gets at once.
const READ_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(crate) struct Objects {
    /// Whether the cluster has object storage.
    pub(crate) exists: bool,
    /// Unavailable until this time.
    pub(crate) down_until: Duration,
    folders: BTreeMap<String, (ChannelId, LogSegment, Vec<Entry>)>,
}

/// A reference to the log manifest of the upload in this folder.
pub(crate) fn manifest(folder: &str) -> ManifestRef {
    ManifestRef {
        key: format!("{folder}manifest").into(),
        bytes: 1,
        checksum: 1,
    }
}

impl Objects {
    /// Adds more entries to an upload.
    pub(crate) fn put(
        &mut self,
        folder: &str,
        (log, segment): (ChannelId, LogSegment),
        entries: Vec<Entry>,
    ) {
        let begun = self.folders.entry(folder.to_owned());
        let (.., stored) = begun.or_insert_with(|| (log, segment, Vec::new()));
        stored.extend(entries);
    }

    pub(crate) fn delete(&mut self, folder: &str) {
        self.folders.remove(folder);
    }

    /// The uploads of a log.
    pub(crate) fn list(&self, log: ChannelId) -> Vec<(String, LogSegment)> {
        let of_log = self.folders.iter().filter(|(_, (l, ..))| *l == log);
        let names = of_log.map(|(folder, (_, segment, _))| (folder.clone(), *segment));
        names.collect()
    }

    fn get(&self, manifest: &ManifestRef) -> Option<&[Entry]> {
        let folder = manifest.key.strip_suffix("manifest")?;
        self.folders.get(folder).map(|(.., entries)| &entries[..])
    }
}

impl World {
    /// Checks that object storage has everything that the metadata says is there.
    pub(crate) fn check_stored(&self, log: ChannelId, view: &LogView) -> Step {
        for (segment, descriptor) in &view.segments {
            let SegmentState::Tiered { end, manifest } = &descriptor.state else {
                continue;
            };
            let Some(entries) = self.objects.get(manifest) else {
                return Err(Violation {
                    number: 9,
                    log,
                    problem: format!("object storage does not have segment {segment}"),
                });
            };
            self.invariants
                .uploaded(log, descriptor.first, *end, entries)?;
        }
        Ok(())
    }

    /// A reader asks for entries from object storage.
    pub(crate) fn read_stored(
        &mut self,
        tag: Tag,
        manifest: &ManifestRef,
        (from, through): (Lsn, Lsn),
    ) -> Step {
        if self.log_of(tag).is_none() || self.now < self.objects.down_until {
            return Ok(());
        }
        let p = tag.process;
        let log = tag.log;
        let Some(entries) = self.objects.get(manifest) else {
            // The segment was trimmed meanwhile. The reader will see that in the metadata.
            let caller = tag.caller();
            self.send(tag.host(), META, Event::MetaView { caller });
            return Ok(());
        };
        let mut bytes = 0;
        let wanted = entries.iter();
        let wanted = wanted.filter(|e| from <= e.lsn && e.lsn <= through);
        let some = wanted.take_while(|e| {
            bytes += e.payload.len();
            bytes <= READ_BYTES + e.payload.len()
        });
        let some: Vec<Entry> = some.cloned().collect();
        self.drive_reader(p, log, ReaderEvent::Stored(some))
    }
}
