//! All requests and answers, in the order in which they started and ended.

use tokio::time::Instant;

/// A row: its key, and a serial number that no other row ever has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The primary key.
    pub key: i64,
    /// The row's unique serial number.
    pub serial: i64,
}

/// A change of one key. Afterwards the key has the row with this serial number, or no row.
pub type Change = (i64, Option<i64>);

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write was acknowledged.
    Acked,
    /// The write certainly had no effect.
    Rejected,
    /// The write may have taken effect, or may still do so. Writers do not use its keys again.
    Unknown,
}

/// What a read returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// All rows with these keys.
    ForKeys {
        /// The keys.
        keys: Vec<i64>,
        /// The rows that were found for the keys.
        rows: Vec<Row>,
    },
    /// Some rows; there may be others.
    Some(Vec<Row>),
    /// All rows.
    All(Vec<Row>),
    /// The number of rows.
    Count(u64),
}

/// An event. Writes and reads are numbered separately, from zero.
#[derive(Clone, Debug)]
pub enum Event {
    /// A write is about to be sent.
    WriteBegan {
        /// The shard of the write's rows, if they are all in one shard.
        shard: Option<u32>,
        /// The write's changes: all take effect, or none does.
        changes: Vec<Change>,
    },
    /// A write was answered or abandoned.
    WriteEnded {
        /// The write's number.
        write: usize,
        /// How the write ended.
        outcome: WriteOutcome,
    },
    /// A strong read is about to be sent.
    ReadBegan,
    /// A read was answered, or abandoned after one retry.
    ReadEnded {
        /// The read's number.
        read: usize,
        /// What the read returned, if it was answered.
        result: Option<ReadResult>,
    },
    /// No request is pending any more, and everything has been read since. Writes that were not
    /// visible then never will be.
    Settled,
}

/// All requests to one collection.
#[derive(Debug, Default)]
pub struct History {
    events: Vec<(Instant, Event)>,
    writes: usize,
    reads: usize,
    keys: Vec<i64>,
}

impl History {
    /// Records the start of a write. Returns its number.
    pub fn write_began(&mut self, shard: Option<u32>, changes: Vec<Change>) -> usize {
        // Each change adds its keys again, so a key may be listed several times.
        self.keys.extend(changes.iter().map(|(key, _)| *key));
        self.add(Event::WriteBegan { shard, changes });
        self.writes += 1;
        self.writes - 1
    }

    /// Records the end of a write.
    pub fn write_ended(&mut self, write: usize, outcome: WriteOutcome) {
        self.add(Event::WriteEnded { write, outcome });
    }

    /// Records the start of a strong read. Returns its number.
    pub fn read_began(&mut self) -> usize {
        self.add(Event::ReadBegan);
        self.reads += 1;
        self.reads - 1
    }

    /// Records the end of a read.
    pub fn read_ended(&mut self, read: usize, result: Option<ReadResult>) {
        self.add(Event::ReadEnded { read, result });
    }

    /// Records that no request is pending and everything has been read.
    pub fn settled(&mut self) {
        self.add(Event::Settled);
    }

    fn add(&mut self, event: Event) {
        self.events.push((Instant::now(), event));
    }

    /// All events with their times.
    #[must_use]
    pub fn events(&self) -> &[(Instant, Event)] {
        &self.events
    }

    /// Keys that were written, the newest last.
    #[must_use]
    pub fn keys(&self) -> &[i64] {
        &self.keys
    }
}
