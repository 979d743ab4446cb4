//! What the archive has for a channel whose log is lost, and up to when that is complete.
//!
//! The archive may come from a copy of the object store that was made while files were written and
//! deleted. So every file is verified, and the records end before a gap: those after it would be
//! applied to a state that never existed.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt, future,
    stream::{self, BoxStream},
};
use holdfast_meta::CatalogSnapshot;
use holdfast_storage::{
    ObjectInfo,
    archive::{Archive, ArchiveError, ArchivedRecord, FlushMark},
    imported,
    mirror::bootstrap::{LogRemains, Recovered},
};
use holdfast_types::{
    ChannelId, Code, Coded, CollectionId, Epoch, Failure, Lsn, ShardId, Timestamp,
};
use holdfast_wal::{EncodedRecord, Record, record::EncryptedRecord};

use crate::Change;

/// Maximum number of empty records that fill a log up to the position that manifests cover.
const PADDING_MAX: u64 = 10_000_000;
/// Empty records of one batch.
const PADDING_BATCH: usize = 4_096;

/// A log that is built from the archive.
#[derive(Debug)]
pub struct Replay {
    /// The position before the rebuilt log's first record.
    pub before: Lsn,
    /// The rebuilt log's last record; [`Self::before`] if no shard needs any.
    pub end: Lsn,
    /// The last position that the rebuilt log shares with the archive. Later records are empty
    /// padding.
    pub shared: Lsn,
    /// What is known about the log that was lost.
    pub remains: LogRemains,
    /// Whether the records continue from the last flush of every shard.
    is_connected: bool,
    archive: Archive,
}

impl Replay {
    /// Plans a log from the part of the channel's `archive` that the shards need. The log reaches
    /// at least to `used`, so that no position is reused. `None` if nothing was archived.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn plan(
        recovered: &Recovered,
        channel: ChannelId,
        archive: &Archive,
        used: Lsn,
    ) -> Result<Option<Self>, Failure> {
        let listing = archive.list().await?;
        let archived = listing.last();
        if archived == Lsn(0) {
            return Ok(None);
        }
        let marks = archive.read_marks(&listing).await?;
        let needs = needs(recovered, channel, &marks);
        let unneeded = needs.values().copied().fold(archived, Lsn::min);
        // Without a file, there are no records up to the end.
        let mut run = Run::after(archived);
        for positions in listing.runs() {
            if *positions.end() > unneeded && run.contents.first_needed.is_none() {
                let first = unneeded.next().max(*positions.start());
                run = Run::read(recovered, archive, first).await?;
            }
        }
        let mut gaps = Vec::new();
        let is_connected = run.before <= unneeded;
        if !is_connected {
            let first = unneeded.next();
            let last = run.before;
            gaps.push(format!(
                "the archive of channel {channel} has a gap within records {first} to {last}, which may have writes that were not flushed"
            ));
        }
        if let Some(problem) = &run.problem {
            gaps.push(format!(
                "{problem}; later records, up to {archived}, are given up"
            ));
        }
        let known = marks.iter().filter(|mark| mark.end <= run.last);
        let connected = needs.into_iter().filter(|(_, after)| *after >= run.before);
        let end = run.last.max(used);
        let first_needed = run.contents.first_needed;
        let mut replay = Self {
            before: first_needed.map_or(end, |first| Lsn(first.0 - 1)),
            end,
            shared: run.last,
            remains: LogRemains {
                before: run.before,
                last: run.last,
                last_ts: known.fold(run.contents.last_ts, |ts, mark| ts.max(mark.ts)),
                has_end: false,
                is_padded: first_needed.is_some() && run.last < end,
                undefined: run.contents.undefined,
                connected: connected.map(|(shard, _)| shard).collect(),
                gaps,
                imported: run.contents.imported,
            },
            is_connected,
            archive: archive.clone(),
        };
        if first_needed.is_some() && end.0 - run.last.0 > PADDING_MAX {
            replay.give_up(channel);
        }
        Ok(Some(replay))
    }

    /// Abandons the replay, leaving out all archived records.
    fn give_up(&mut self, channel: ChannelId) {
        let gap = format!(
            "the archive of channel {channel} has a gap: it lacks records {} to {}; its records from {} on are given up",
            self.shared.next(),
            self.end,
            self.before.next()
        );
        self.shared = self.before;
        self.before = self.end;
        self.is_connected = false;
        self.remains = LogRemains {
            before: self.end,
            gaps: vec![gap],
            ..LogRemains::default()
        };
    }

    /// Whether the archive recovers more than `log`, which is what survives of the log elsewhere.
    #[must_use]
    pub fn has_more_than(&self, log: &LogRemains) -> bool {
        let has_start = self.before < self.end.min(log.before);
        let reaches_back = self.is_connected || self.remains.before <= log.before;
        log.last == Lsn(0) || has_start || (reaches_back && self.remains.last >= log.last)
    }

    /// The records of the log, in batches.
    pub fn records(&self) -> BoxStream<'static, Result<Vec<ArchivedRecord>, ArchiveError>> {
        if self.before == self.end {
            return stream::empty().boxed();
        }
        let shared = self.shared;
        let mut is_done = false;
        let archived = self.archive.read(self.before.next());
        // What comes after the last record may be an error.
        let archived = archived.scan((), move |(), mut batch| {
            if let Ok(records) = &mut batch {
                records.retain(|record| record.lsn <= shared);
            }
            let was_done = is_done;
            let last = batch.as_ref().ok().and_then(|records| records.last());
            is_done = last.is_some_and(|record| record.lsn == shared);
            future::ready((!was_done).then_some(batch))
        });
        let empty = EncodedRecord::write(CollectionId(0), None, &[]);
        let empty = empty.with_timestamp(self.remains.last_ts);
        let padding = stream::iter(shared.next().0..=self.end.0).map(move |lsn| ArchivedRecord {
            lsn: Lsn(lsn),
            epoch: Epoch(0),
            payload: empty.clone(),
        });
        archived
            .chain(padding.chunks(PADDING_BATCH).map(Ok))
            .boxed()
    }
}

/// The shards on a channel, each with the position up to which it needs no record.
fn needs(recovered: &Recovered, channel: ChannelId, marks: &[FlushMark]) -> BTreeMap<ShardId, Lsn> {
    let mut needs = BTreeMap::new();
    for collection in recovered.catalog().collections() {
        let placed = collection.shard_ids().zip(&collection.shards);
        for (shard, _) in placed.filter(|(_, on)| **on == channel) {
            let flushed = recovered.flushed(shard);
            let covering = marks.iter().filter(|mark| match mark.shards.get(&shard) {
                Some(covers) => flushed >= *covers,
                // An older collection that the mark lacks was dropped before it, and these
                // definitions predate the drop.
                None => collection.created > mark.ts,
            });
            needs.insert(shard, covering.fold(flushed, |lsn, mark| lsn.max(mark.lsn)));
        }
    }
    needs
}

/// Consecutive records of the archive.
struct Run {
    before: Lsn,
    last: Lsn,
    contents: LogContents,
    /// Why the run ends before the archive does.
    problem: Option<String>,
}

impl Run {
    fn after(before: Lsn) -> Self {
        Self {
            before,
            last: before,
            contents: LogContents::default(),
            problem: None,
        }
    }

    /// Reads from `first` on, up to a gap or a damaged file.
    async fn read(recovered: &Recovered, archive: &Archive, first: Lsn) -> Result<Self, Failure> {
        let catalog = recovered.catalog();
        let mut run = Self::after(Lsn(first.0 - 1));
        let mut batches = archive.read(first);
        loop {
            let records = match batches.try_next().await {
                Ok(Some(records)) => records,
                Ok(None) => return Ok(run),
                Err(error) if error.code() == Code::Corrupt => {
                    run.problem = Some(error.to_string());
                    return Ok(run);
                }
                Err(error) => return Err(error.into()),
            };
            for ArchivedRecord { lsn, payload, .. } in records {
                run.last = lsn;
                run.contents.note(lsn, payload, &catalog, recovered);
            }
        }
    }
}

/// A summary of the surviving records of a lost log.
#[derive(Debug, Default)]
pub struct LogContents {
    /// The timestamp of the last record.
    pub last_ts: Timestamp,
    /// The first record that no manifest covers.
    pub first_needed: Option<Lsn>,
    /// For each collection, its first unflushed write that names a partition or field which the
    /// definitions lack.
    pub undefined: BTreeMap<CollectionId, Timestamp>,
    /// The files of the imports among the records.
    pub imported: Vec<ObjectInfo>,
}

impl LogContents {
    /// Adds the next record to the summary, without decrypting it. `catalog` is that of
    /// `recovered`.
    pub fn note(
        &mut self,
        lsn: Lsn,
        payload: Bytes,
        catalog: &CatalogSnapshot,
        recovered: &Recovered,
    ) {
        // The next owner of the log reports a record that can't be decoded.
        self.imported
            .extend(imported::objects(&payload).unwrap_or_default());
        if let Ok(Some(record)) = EncryptedRecord::parse(&payload) {
            return self.note_encrypted(lsn, &record, catalog, recovered);
        }
        let Ok(record) = Record::decode(payload) else {
            // The next owner of the log reports the undecodable record.
            return self.need(lsn);
        };
        let change = Change::of(&record);
        self.last_ts = self.last_ts.max(change.ts);
        let Some(meta) = catalog.collection(change.collection) else {
            return;
        };
        let truncated = meta.shard_ids().filter(|_| change.truncates);
        let mut shards = truncated.chain(change.parts.iter().map(|part| part.shard));
        if shards.any(|shard| lsn > recovered.flushed(shard)) {
            self.need(lsn);
            if !change.is_known_to(meta) {
                self.undefined.entry(meta.id).or_insert(change.ts);
            }
        }
    }

    fn note_encrypted(
        &mut self,
        lsn: Lsn,
        record: &EncryptedRecord,
        catalog: &CatalogSnapshot,
        recovered: &Recovered,
    ) {
        self.last_ts = self.last_ts.max(record.ts());
        if let Some(meta) = catalog.collection(record.collection())
            && record.shards().any(|shard| lsn > recovered.flushed(shard))
        {
            self.need(lsn);
            let lacks_fields = record.next_field() > meta.next_field_id;
            if record
                .partitions()
                .any(|id| lacks_fields || meta.partition_by_id(id).is_none())
            {
                self.undefined.entry(meta.id).or_insert(record.ts());
            }
        }
    }

    fn need(&mut self, lsn: Lsn) {
        self.first_needed.get_or_insert(lsn);
    }
}
