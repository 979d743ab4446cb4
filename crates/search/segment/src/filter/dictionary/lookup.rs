//! Finds the rows of a condition in dictionaries.
//!
//! A dictionary knows how many rows have a set of codes before it reads any. So the most selective
//! condition goes first, and each takes the cheapest way to its rows.

use std::{ops::Range, sync::Arc};

use holdfast_expr::Predicate;
use holdfast_index::{BitSet, Cancel, Cancelled};

use super::{CodeSet, Dictionary, Postings, calculated::Calculated};

/// The cost of reading one row from a posting list, in sequential comparisons of a row's code with
/// a range.
const SCANNED_PER_LISTED: usize = 8;
/// The cost of fetching and testing one row's code at random, in rows read from a posting list.
const LISTED_PER_PROBED: usize = 8;

/// A set of rows, described by the codes that they have.
#[derive(Debug)]
pub(crate) enum Lookup<'p> {
    /// The rows whose value has one of the codes.
    Values(Arc<Dictionary>, CodeSet),
    /// The rows whose list has an element with one of the codes.
    Elements(Arc<Dictionary>, CodeSet),
    /// The rows in which a leaf has the result `wanted`. It is evaluated once for each distinct value.
    Tested {
        dictionary: Arc<Dictionary>,
        leaf: &'p Predicate,
        wanted: bool,
    },
    /// The rows that pass a comparison which the order of the values does not answer.
    Calculated(Calculated<'p>),
    /// The rows that are in all of the sets.
    All(Vec<Self>),
    /// The rows that are in any of the sets.
    Any(Vec<Self>),
    /// The rows that are not in the set.
    Except(Box<Self>),
}

impl Lookup<'_> {
    /// The intersection of sets. The two bounds of a range become one lookup.
    pub(super) fn all(parts: Vec<Self>) -> Self {
        let mut parts = merge_values(parts, |codes, len| codes.complement(len));
        parts.sort_by_cached_key(Self::rows_max);
        <[Self; 1]>::try_from(parts).map_or_else(Self::All, |[only]| only)
    }

    /// The union of sets.
    pub(super) fn any(parts: Vec<Self>) -> Self {
        let parts = merge_values(parts, |codes, _| codes);
        <[Self; 1]>::try_from(parts).map_or_else(Self::Any, |[only]| only)
    }

    /// An upper bound of the number of rows in the set.
    pub(crate) fn rows_max(&self) -> usize {
        match self {
            Self::Values(dictionary, codes) => dictionary.values.count(codes),
            Self::Elements(dictionary, codes) => dictionary.elements.count(codes),
            Self::All(parts) => parts.first().map_or(usize::MAX, Self::rows_max),
            Self::Any(parts) => (parts.iter().map(Self::rows_max)).fold(0, usize::saturating_add),
            Self::Tested { .. } | Self::Calculated(_) | Self::Except(_) => usize::MAX,
        }
    }

    /// Estimates the cost of [`Self::retain`] for `rows` rows, in rows read from a posting list.
    /// `None` if values have to be tested.
    pub(crate) fn cost(&self, rows: usize) -> Option<usize> {
        let own = match self {
            Self::Values(dictionary, codes) => dictionary.cheapest_method(codes, rows).0,
            Self::Elements(dictionary, codes) => dictionary.elements.count(codes),
            Self::Tested { .. } | Self::Calculated(_) => return None,
            Self::All(parts) | Self::Any(parts) => {
                return parts.iter().map(|part| part.cost(rows)).sum();
            }
            Self::Except(part) => part.cost(rows)?,
        };
        Some(own + rows.div_ceil(64))
    }

    /// Removes the rows that are not in this set from `rows`.
    pub(crate) fn retain(&self, rows: &mut BitSet, cancel: &Cancel) -> Result<(), Cancelled> {
        cancel.check()?;
        match self {
            Self::Values(dictionary, codes) => dictionary.retain_codes(codes, rows),
            Self::Elements(dictionary, codes) => {
                rows.and(&dictionary.elements.to_bits(codes, rows.len()));
            }
            Self::Tested {
                dictionary,
                leaf,
                wanted,
            } => {
                dictionary.retain_tested(leaf, *wanted, rows, cancel);
                cancel.check()?;
            }
            Self::Calculated(calculated) => {
                calculated.retain(rows, cancel);
                cancel.check()?;
            }
            Self::All(parts) => {
                for part in parts {
                    if rows.ones().next().is_none() {
                        break;
                    }
                    part.retain(rows, cancel)?;
                }
            }
            Self::Any(parts) => {
                let mut in_none = rows.clone();
                for part in parts {
                    part.remove(&mut in_none, cancel)?;
                }
                rows.and_not(&in_none);
            }
            Self::Except(part) => part.remove(rows, cancel)?,
        }
        Ok(())
    }

    /// Removes the rows that are in this set from `rows`.
    pub(super) fn remove(&self, rows: &mut BitSet, cancel: &Cancel) -> Result<(), Cancelled> {
        let mut found = rows.clone();
        self.retain(&mut found, cancel)?;
        rows.and_not(&found);
        Ok(())
    }
}

/// Joins all [`Lookup::Values`] of the same dictionary by the union of their codes. `convert` is applied
/// to each set before and to the union afterwards, so that complements give the intersection.
fn merge_values(parts: Vec<Lookup<'_>>, convert: fn(CodeSet, usize) -> CodeSet) -> Vec<Lookup<'_>> {
    let mut groups: Vec<(Arc<Dictionary>, Vec<Range<usize>>)> = Vec::new();
    let mut others = Vec::new();
    for part in parts {
        let Lookup::Values(dictionary, codes) = part else {
            others.push(part);
            continue;
        };
        let ranges = convert(codes, dictionary.values.len()).into_ranges();
        match groups.iter_mut().find(|it| Arc::ptr_eq(&it.0, &dictionary)) {
            Some((_, joined)) => joined.extend(ranges),
            None => groups.push((dictionary, ranges)),
        }
    }
    let merged = groups.into_iter().map(|(dictionary, ranges)| {
        let codes = convert(CodeSet::union(ranges), dictionary.values.len());
        Lookup::Values(dictionary, codes)
    });
    merged.chain(others).collect()
}

/// The ways to find the rows of a set of codes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Method {
    /// Reads the posting lists of the matching codes.
    ListPassing,
    /// Reads the posting lists of the codes that do not match, and removes their rows.
    ListFailing,
    /// Compares the code of every row with each range.
    Scan,
    /// Tests the codes of the rows that earlier conditions have left.
    Probe,
}

impl Dictionary {
    /// The cheapest method for this many candidate rows, with its cost as a number of listed rows.
    fn cheapest_method(&self, codes: &CodeSet, candidates: usize) -> (usize, Method) {
        let rows = self.codes.len();
        let passing = self.values.count(codes);
        let scanned = codes.ranges().len() * rows;
        (passing, Method::ListPassing)
            .min((rows - passing, Method::ListFailing))
            .min((scanned / SCANNED_PER_LISTED, Method::Scan))
            .min((candidates * LISTED_PER_PROBED, Method::Probe))
    }

    pub(super) fn retain_codes(&self, codes: &CodeSet, rows: &mut BitSet) {
        match self.cheapest_method(codes, rows.count()).1 {
            Method::ListPassing => rows.and(&self.values.to_bits(codes, rows.len())),
            Method::ListFailing => {
                let others = codes.complement(self.values.len());
                for row in self.values.rows_of(&others).flatten() {
                    rows.clear(*row as usize);
                }
            }
            Method::Scan => {
                let mut passing = BitSet::new(rows.len());
                for range in codes.ranges() {
                    let start = range.start as u32;
                    let len = range.len() as u32;
                    let is_inside = move |code: u32| code.wrapping_sub(start) < len;
                    passing.or(&BitSet::from_values(&self.codes, is_inside));
                }
                rows.and(&passing);
            }
            Method::Probe => self.probe(rows, |code| codes.contains(code)),
        }
    }

    /// Keeps the rows whose code passes.
    pub(super) fn probe(&self, rows: &mut BitSet, passes: impl Fn(usize) -> bool) {
        let mut passing = BitSet::new(rows.len());
        for row in rows.ones().filter(|row| passes(self.codes[*row] as usize)) {
            passing.set(row);
        }
        *rows = passing;
    }
}

impl Postings {
    fn to_bits(&self, codes: &CodeSet, len: usize) -> BitSet {
        let mut bits = BitSet::new(len);
        for rows in self.rows_of(codes) {
            for row in rows {
                bits.set(*row as usize);
            }
        }
        bits
    }
}
