//! The names of the history's objects, and which of them may be deleted.
//!
//! ```text
//! history/<timeline>/<timestamp>.base             a base of all collections
//! history/<timeline>/<timestamp>.base.<id>        a base of one collection
//! history/<timeline>/<timestamp>.collection.<id>  a collection before a change
//! history/<timeline>/<timestamp>.database.<id>    a database before a change
//! history/<timeline>/<timestamp>.purge.<id>       earlier moments of a collection were purged
//! history/<timeline>/<timestamp>.gap.<timestamp>  changes since the second timestamp are not dated
//! ```
//!
//! Timelines have 10 digits and timestamps 20, so that names sort numerically.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{CollectionId, DatabaseId, Timestamp};

/// The folder of the history's objects.
pub(crate) const FOLDER: &str = "history";

const MINUTE_MS: u64 = 60_000;
/// Bases older than one of these periods are thinned out to the last base per such period.
const THINNING_MS: [u64; 2] = [60 * MINUTE_MS, 10 * MINUTE_MS];

/// What a change is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A database.
    Database(DatabaseId),
    /// A collection.
    Collection(CollectionId),
}

/// What an object contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A base of this collection, or of all collections if `None`.
    Base(Option<CollectionId>),
    /// A definition before a change.
    Change(Subject),
    /// Definitions changed at unknown times between this timestamp and the entry's. Those changes
    /// are stored with the entry's timestamp.
    Gap(Timestamp),
    /// The earlier moments of this collection were purged. The object is empty.
    Purge(CollectionId),
}

/// An object of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The timestamp in the object's name.
    pub ts: Timestamp,
    /// What the object contains.
    pub kind: Kind,
}

impl Entry {
    /// Returns the name of the entry's object in a timeline.
    #[must_use]
    pub fn name(self, timeline: u64) -> String {
        let kind = match self.kind {
            Kind::Base(None) => "base".to_owned(),
            Kind::Base(Some(id)) => format!("base.{}", id.0),
            Kind::Change(Subject::Collection(id)) => format!("collection.{}", id.0),
            Kind::Change(Subject::Database(id)) => format!("database.{}", id.0),
            Kind::Purge(id) => format!("purge.{}", id.0),
            Kind::Gap(after) => format!("gap.{:020}", after.0),
        };
        format!("{FOLDER}/{timeline:010}/{:020}.{kind}", self.ts.0)
    }

    /// Parses an object's name into its timeline and entry.
    #[must_use]
    pub fn parse(name: &str) -> Option<(u64, Self)> {
        let rest = name.strip_prefix(FOLDER)?.strip_prefix('/')?;
        let (timeline, file) = rest.split_once('/')?;
        let parts: Vec<&str> = file.splitn(3, '.').collect();
        let kind = match parts[1..] {
            ["base"] => Kind::Base(None),
            ["base", id] => Kind::Base(Some(CollectionId(id.parse().ok()?))),
            ["collection", id] => Kind::Change(Subject::Collection(CollectionId(id.parse().ok()?))),
            ["database", id] => Kind::Change(Subject::Database(DatabaseId(id.parse().ok()?))),
            ["purge", id] => Kind::Purge(CollectionId(id.parse().ok()?)),
            ["gap", after] => Kind::Gap(Timestamp(after.parse().ok()?)),
            _ => return None,
        };
        let timeline = timeline.parse().ok()?;
        let ts = Timestamp(parts[0].parse().ok()?);
        let entry = Self { ts, kind };
        // Only one spelling is valid.
        (entry.name(timeline) == name).then_some((timeline, entry))
    }
}

/// The objects of the history, as one listing found them.
#[derive(Clone, Debug)]
pub struct Listing {
    timeline: u64,
    /// The timestamps of each kind, from the oldest base of all collections on. No set is empty.
    entries: BTreeMap<Kind, BTreeSet<Timestamp>>,
    /// The names of objects from before the oldest base, and of earlier timelines.
    stale: Vec<String>,
    newest: Timestamp,
}

impl Listing {
    pub(super) fn new(timeline: u64, names: Vec<String>) -> Self {
        let mut listing = Self {
            timeline,
            entries: BTreeMap::new(),
            stale: Vec::new(),
            newest: Timestamp::ZERO,
        };
        for name in names {
            match Entry::parse(&name) {
                Some((of, _)) if of < timeline => listing.stale.push(name),
                Some((of, Entry { ts, kind })) if of == timeline => {
                    listing.entries.entry(kind).or_default().insert(ts);
                    listing.newest = listing.newest.max(ts);
                }
                _ => {}
            }
        }
        listing.forget_stale();
        listing
    }

    /// The highest timestamp of an object.
    #[must_use]
    pub fn newest(&self) -> Timestamp {
        self.newest
    }

    /// The base with which the history begins.
    #[must_use]
    pub fn oldest_base(&self) -> Option<Entry> {
        self.of_kind(Kind::Base(None)).next()
    }

    /// All bases.
    pub fn bases(&self) -> impl Iterator<Item = Entry> {
        let kinds = self.entries.keys().copied();
        let kinds = kinds.filter(|kind| matches!(kind, Kind::Base(_)));
        kinds.flat_map(|kind| self.of_kind(kind))
    }

    /// The bases up to `until` from which a collection can be replayed, the newest first.
    #[must_use]
    pub fn bases_of(&self, id: CollectionId, until: Timestamp) -> Vec<Entry> {
        let all = Kind::Base(None);
        let own = Kind::Base(Some(id));
        let bases = self.of_kind(all).chain(self.of_kind(own));
        let mut bases: Vec<Entry> = bases.filter(|base| base.ts <= until).collect();
        bases.sort_unstable_by(|a, b| b.cmp(a));
        bases
    }

    /// Returns the timestamp before which a collection's history was purged, or zero if it never
    /// was.
    #[must_use]
    pub fn purged(&self, id: CollectionId) -> Timestamp {
        self.of_kind(Kind::Purge(id))
            .last()
            .map_or(Timestamp::ZERO, |purge| purge.ts)
    }

    /// Returns each database and collection that has changed, with the timestamp of its last
    /// change.
    pub fn changed(&self) -> impl Iterator<Item = (Subject, Timestamp)> {
        self.entries.iter().filter_map(|(kind, all)| match kind {
            Kind::Change(subject) => Some((*subject, *all.last()?)),
            Kind::Base(_) | Kind::Gap(_) | Kind::Purge(_) => None,
        })
    }

    /// The timestamps of the changes after `after`, in order.
    pub fn changes(&self, of: Subject, after: Timestamp) -> impl Iterator<Item = Timestamp> {
        let all = self.of_kind(Kind::Change(of)).map(|change| change.ts);
        all.filter(move |ts| *ts > after)
    }

    /// If the definitions at `at` are unknown, returns the beginning and end of that gap.
    #[must_use]
    pub fn gap_at(&self, at: Timestamp) -> Option<(Timestamp, Timestamp)> {
        self.entries.iter().find_map(|(kind, ends)| match *kind {
            Kind::Gap(after) if after < at => Some((after, *ends.range(at.next()..).next()?)),
            Kind::Gap(_) | Kind::Base(_) | Kind::Change(_) | Kind::Purge(_) => None,
        })
    }

    /// Adds an entry that the store should have.
    pub(super) fn insert(&mut self, Entry { ts, kind }: Entry) {
        self.entries.entry(kind).or_default().insert(ts);
    }

    /// All entries, by their kind.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.entries.keys().flat_map(|kind| self.of_kind(*kind))
    }

    /// Removes what [`super::History::prune`] deletes, and returns the names. Bases of all
    /// collections come first, in order, so the deletion may stop anywhere.
    pub(super) fn take_obsolete(
        &mut self,
        horizons: impl IntoIterator<Item = Timestamp>,
        now: Timestamp,
    ) -> Vec<String> {
        let kind = Kind::Base(None);
        let all = self.entries.remove(&kind).unwrap_or_default();
        let horizons: BTreeSet<Timestamp> = horizons.into_iter().collect();
        let mut kept = horizons
            .first()
            .map_or_else(BTreeSet::new, |first| thinned(&all, *first, now));
        // Keep the starting base of every horizon: a collection with a shorter window has no files
        // left for earlier bases.
        kept.extend(
            horizons
                .iter()
                .filter_map(|ts| all.range(..=ts).next_back()),
        );
        let gone = all.difference(&kept).map(|&ts| Entry { ts, kind });
        let mut names: Vec<String> = gone.map(|base| base.name(self.timeline)).collect();
        self.entries.insert(kind, kept);
        self.forget_stale();
        names.append(&mut self.stale);
        names
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = Entry> {
        let all = self.entries.get(&kind).into_iter().flatten();
        all.map(move |&ts| Entry { ts, kind })
    }

    fn forget_stale(&mut self) {
        let begin = self.oldest_base().map_or(Timestamp::MAX, |base| base.ts);
        self.entries.retain(|&kind, all| {
            let kept = all.split_off(&begin);
            let stale = std::mem::replace(all, kept).into_iter();
            self.stale
                .extend(stale.map(|ts| Entry { ts, kind }.name(self.timeline)));
            !all.is_empty()
        });
    }
}

/// The bases that stay: the one that a replay to `horizon` starts from, and fewer of the later ones
/// the older they are.
fn thinned(all: &BTreeSet<Timestamp>, horizon: Timestamp, now: Timestamp) -> BTreeSet<Timestamp> {
    // A history that is shorter than the window has no base before the horizon. It is kept from its
    // oldest base, or it would be deleted before it could grow.
    let Some(&first) = all.range(..=horizon).next_back().or(all.first()) else {
        return BTreeSet::new();
    };
    let is_spare = |ts: Timestamp| {
        let age = now.unix_ms().saturating_sub(ts.unix_ms());
        let period = THINNING_MS.into_iter().find(|period| age > *period);
        let both = period.zip(all.range(ts.next()..).next());
        both.is_some_and(|(period, next)| ts.unix_ms() / period == next.unix_ms() / period)
    };
    let later = all.range(first..).copied();
    // A moment can be replayed from any earlier base, so thinning only makes replays longer. But
    // without the first base, the moments up to the next one would be lost.
    later.filter(|&ts| ts == first || !is_spare(ts)).collect()
}
