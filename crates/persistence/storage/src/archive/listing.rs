//! Which objects make up the history of a timeline, by their names alone.

use std::{cmp::Reverse, collections::BTreeMap, ops::RangeInclusive};

use holdfast_types::Lsn;

use super::names::{Kind, Name};

/// A file of records.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) name: Name,
    pub(super) size: u64,
    pub(super) first: Lsn,
    /// The file's last record that belongs to this timeline's history.
    pub(super) last: Lsn,
}

/// The contents of a channel's archive at one moment, or of some of its folders.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The files to read, in order. Each has records that the earlier files lack.
    pub(super) files: Vec<File>,
    /// Files whose records are all in one of [`Self::files`].
    pub(super) superseded: Vec<Name>,
    /// Files from which records were removed. For most readers they are a gap.
    pub(super) filtered: Vec<File>,
    /// Flush marks, in order.
    pub(super) marks: Vec<(Lsn, Name)>,
    /// The last position that is shared with earlier timelines.
    pub(super) fork: Lsn,
    /// The other objects of earlier timelines: their forks, and what they have after the fork.
    pub(super) earlier: Vec<Name>,
    /// Whether later folders were left out.
    pub(super) has_more: bool,
}

impl Listing {
    pub(super) fn new(timeline: u64, names: Vec<(Name, u64)>) -> Self {
        let ends = ends(timeline, &names);
        let mut listing = Self::default();
        let mut files = Vec::new();
        for (name, size) in names
            .into_iter()
            .filter(|(name, _)| name.timeline <= timeline)
        {
            let end = ends.get(&name.timeline).copied();
            match (name.kind, end) {
                (Kind::Records { first, last, .. }, Some(end)) if first <= end => {
                    files.push(File {
                        name,
                        size,
                        first,
                        last: last.min(end),
                    });
                }
                (Kind::Filtered { first, last, .. }, Some(end)) if first <= end => {
                    let last = last.min(end);
                    listing.filtered.push(File {
                        name,
                        size,
                        first,
                        last,
                    });
                }
                (Kind::Mark(lsn), Some(end)) if lsn <= end => listing.marks.push((lsn, name)),
                (Kind::Fork { last, .. }, _) if name.timeline == timeline => listing.fork = last,
                _ => listing.earlier.push(name),
            }
        }
        listing
            .marks
            .sort_by_key(|(lsn, name)| (*lsn, name.timeline));
        listing.add(files);
        listing
    }

    /// Adds to [`Self::files`].
    pub(super) fn add(&mut self, mut files: Vec<File>) {
        files.append(&mut self.files);
        files.sort_by_key(|file| (file.first, Reverse((file.last, file.name.timeline))));
        for file in files {
            match self.files.last() {
                Some(before) if before.last >= file.last => self.superseded.push(file.name),
                _ => self.files.push(file),
            }
        }
    }

    /// The last position that was archived, even if its file was deleted; 0 if there is none.
    #[must_use]
    pub fn last(&self) -> Lsn {
        let files = self.files.last().map_or(Lsn(0), |file| file.last);
        files.max(self.marked()).max(self.fork)
    }

    /// The last position that is shared with earlier timelines; 0 if there is none.
    pub(crate) fn fork(&self) -> Lsn {
        self.fork
    }

    /// The position of the newest flush mark; 0 if there is none.
    #[must_use]
    pub fn marked(&self) -> Lsn {
        self.marks.last().map_or(Lsn(0), |(lsn, _)| *lsn)
    }

    /// The records that can be read, in order. Between two ranges is a gap.
    #[must_use]
    pub fn runs(&self) -> Vec<RangeInclusive<Lsn>> {
        let mut runs: Vec<RangeInclusive<Lsn>> = Vec::new();
        for file in &self.files {
            match runs.last_mut() {
                Some(run) if file.first <= run.end().next() => *run = *run.start()..=file.last,
                _ => runs.push(file.first..=file.last),
            }
        }
        runs
    }

    /// The last position up to [`Self::last`] that can't be read; 0 if there is none.
    #[must_use]
    pub fn last_missing(&self) -> Lsn {
        match self.runs().last() {
            Some(run) if *run.end() == self.last() => Lsn(run.start().0 - 1),
            _ => self.last(),
        }
    }

    /// The files with records from `from` on.
    pub(super) fn files_from(&self, from: Lsn) -> &[File] {
        &self.files[self.files.partition_point(|file| file.last < from)..]
    }
}

/// Returns `timeline` and its ancestors, each with its last position that belongs to the history of
/// `timeline`.
pub(super) fn ends(mut timeline: u64, names: &[(Name, u64)]) -> BTreeMap<u64, Lsn> {
    let forks = names.iter().filter_map(|(name, _)| match name.kind {
        Kind::Fork { parent, last } => Some((name.timeline, (parent, last))),
        Kind::Records { .. } | Kind::Filtered { .. } | Kind::Mark(_) => None,
    });
    let forks: BTreeMap<u64, (u64, Lsn)> = forks.collect();
    let mut end = Lsn(u64::MAX);
    let mut ends = BTreeMap::from([(timeline, end)]);
    // This terminates, because a parent's number is always lower than its child's.
    while let Some((parent, last)) = forks.get(&timeline) {
        timeline = *parent;
        end = end.min(*last);
        ends.insert(timeline, end);
    }
    ends
}
