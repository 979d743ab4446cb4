//! Whether the occurrences of the terms of a phrase in a text are close enough for it.

use std::{borrow::Cow, cmp::Reverse, collections::BinaryHeap};

use ahash::HashMap;

use super::phrase::{Link, Phrase, Piece, Place};
use crate::{
    stop::Stop,
    token::{Extent, Numbering, Point},
};

impl Phrase {
    /// Whether a text has the phrase with at most this slop. `occurrences` has the ascending numbers of each term.
    pub(crate) fn is_within(&self, occurrences: &[Vec<u32>], slop: u32, stop: &Stop) -> bool {
        let pieces = self.pieces.iter();
        let lists: Vec<Cow<'_, [u32]>> = pieces.map(|p| self.find(p, occurrences)).collect();
        if self.numbering == Numbering::Extents {
            // Only the in-order check handles pieces that are parts of one word, or that span
            // several words.
            if self.is_in_order(&lists, slop, stop) {
                return true;
            }
            if slop == 0 {
                return false;
            }
        }
        self.readings.iter().any(|places| {
            let words: Vec<Cow<'_, [u32]>> = places.iter().map(|p| self.words(p, &lists)).collect();
            let offsets = places.iter().map(|place| place.offset);
            let slots: Vec<Slot<'_>> = words.iter().map(|list| &list[..]).zip(offsets).collect();
            fits(&slots, slop, !self.shares_words, stop)
        })
    }

    /// The occurrences of a piece, ascending.
    fn find<'a>(&self, piece: &Piece, occurrences: &'a [Vec<u32>]) -> Cow<'a, [u32]> {
        let mut found = Cow::Borrowed(&[][..]);
        for &term in piece.terms.iter().filter(|&&t| !occurrences[t].is_empty()) {
            if found.is_empty() {
                found = Cow::Borrowed(&occurrences[term][..]);
                continue;
            }
            let all = found.to_mut();
            all.extend(&occurrences[term]);
            // This sort merges what is sorted already.
            all.sort();
            all.dedup();
        }
        if !piece.before.is_empty() || !piece.after.is_empty() {
            let has_all = |terms: &[usize], position: u32| {
                let number = self.numbering.number(Extent::word(position));
                let mut lists = terms.iter().map(|&term| &occurrences[term]);
                lists.all(|list| list.binary_search(&number).is_ok())
            };
            found.to_mut().retain(|&number| {
                let Extent { start, end } = self.numbering.extent(number);
                has_all(&piece.before, start.word)
                    && has_all(&piece.after, end.word.saturating_add(1))
            });
        }
        found
    }

    /// The positions of the words that have all pieces of a place, ascending.
    fn words<'a>(&self, place: &Place, lists: &'a [Cow<'_, [u32]>]) -> Cow<'a, [u32]> {
        if let (Numbering::Positions, &[piece]) = (self.numbering, &place.pieces[..]) {
            return Cow::Borrowed(&lists[piece][..]);
        }
        let each = place.pieces.iter().map(|&piece| {
            let extents = lists[piece].iter().map(|&n| self.numbering.extent(n));
            let mut words: Vec<u32> = extents.map(|extent| extent.start.word).collect();
            words.dedup();
            words
        });
        let common = each.reduce(|mut common, words| {
            common.retain(|word| words.binary_search(word).is_ok());
            common
        });
        Cow::Owned(common.unwrap_or_default())
    }

    /// Whether a text has the pieces one after the other, with at most `slop` further words between them.
    fn is_in_order(&self, lists: &[Cow<'_, [u32]>], slop: u32, stop: &Stop) -> bool {
        // For each piece: where the phrase up to it can end, ascending, and with how much slop.
        let mut ends: Vec<Vec<(Point, u32)>> = Vec::with_capacity(self.pieces.len());
        for (at, (piece, list)) in self.pieces.iter().zip(lists).enumerate() {
            let extents: Vec<Extent> = list.iter().map(|&n| self.numbering.extent(n)).collect();
            let mut slops = vec![piece.follows.is_empty().then_some(0); extents.len()];
            for link in &piece.follows {
                follow(&ends[link.piece], *link, &extents, &mut slops, stop);
                if self.pieces[link.piece].last_follower == Some(at) {
                    ends[link.piece] = Vec::new();
                }
            }
            let reached = extents.iter().zip(slops);
            let reached = reached.filter_map(|(extent, needed)| Some((extent.end, needed?)));
            let mut reached: Vec<_> = reached.filter(|&(_, needed)| needed <= slop).collect();
            if piece.last_follower.is_none() && !reached.is_empty() {
                return true;
            }
            reached.sort_unstable();
            ends.push(reached);
        }
        false
    }
}

/// Lowers the entry in `slops` of each occurrence of a piece, if it needs less slop after one of
/// the previous piece's `ends`.
fn follow(
    ends: &[(Point, u32)],
    link: Link,
    extents: &[Extent],
    slops: &mut [Option<u32>],
    stop: &Stop,
) {
    let needed = |(end, slop): (Point, u32), start: Point| {
        let between = end.words_until(start);
        let is_possible = end.word == start.word || between >= link.least;
        is_possible.then(|| slop.saturating_add(between.saturating_sub(link.free)))
    };
    // Among the ends that are so far back that every further word costs slop, the same end is best
    // for all later occurrences.
    let cost = |&(end, slop): &(Point, u32)| {
        i64::from(slop) + i64::from(!end.ends_word()) - i64::from(end.word)
    };
    let mut near = ends;
    let mut best = None;
    for (extent, slop) in extents.iter().zip(slops) {
        if stop.is_set() {
            return;
        }
        let start = extent.start;
        while let Some((first, rest)) = near.split_first()
            && first.0.word.saturating_add(link.free) < start.word
        {
            best = best.into_iter().chain([*first]).min_by_key(cost);
            near = rest;
        }
        let before = near.iter().copied().take_while(|&(end, _)| end <= start);
        let each = before.chain(best).filter_map(|end| needed(end, start));
        *slop = each.chain(*slop).min();
    }
}

/// The ascending positions at which a text has a word of a phrase, and how far into the phrase the word is.
pub(super) type Slot<'a> = (&'a [u32], u32);

/// Whether each slot can take a position such that all shifts differ by at most `slop`. A shift is
/// the position in the text minus the offset in the phrase. With `distinct`, no two slots may share
/// a position.
pub(super) fn fits(slots: &[Slot<'_>], slop: u32, distinct: bool, stop: &Stop) -> bool {
    // Try each possible smallest shift in ascending order, with every slot at its first position
    // from that shift on.
    let mut window = Window {
        slots: slots.to_vec(),
        owners: HashMap::default(),
        taken: Vec::new(),
    };
    let mut shifts = BinaryHeap::with_capacity(slots.len());
    let mut largest = i64::MIN;
    for (slot, &(positions, offset)) in slots.iter().enumerate() {
        let Some(&position) = positions.first() else {
            return false;
        };
        largest = largest.max(shift(position, offset));
        shifts.push(Reverse((shift(position, offset), slot)));
    }
    // Without slop, words with different places have different positions.
    let is_shared = !distinct || slop == 0;
    let mut tried = None;
    while let Some(Reverse((smallest, slot))) = shifts.pop() {
        let limit = smallest + i64::from(slop);
        let is_new = tried.replace(smallest) != Some(smallest);
        if is_new && largest <= limit && (is_shared || window.assign_all(limit)) {
            return true;
        }
        let Some(next) = window.advance(slot).filter(|_| !stop.is_set()) else {
            return false;
        };
        largest = largest.max(next);
        shifts.push(Reverse((next, slot)));
    }
    false
}

fn shift(position: u32, offset: u32) -> i64 {
    i64::from(position) - i64::from(offset)
}

/// The positions that are left for each slot, and a matching of slots with positions that is kept as they go forward.
struct Window<'a> {
    slots: Vec<Slot<'a>>,
    /// The slot to which each position is assigned.
    owners: HashMap<u32, usize>,
    /// The position that each slot has. Empty until it is needed.
    taken: Vec<Option<u32>>,
}

impl Window<'_> {
    /// Drops a slot's first remaining position, and returns the shift of its next position.
    fn advance(&mut self, slot: usize) -> Option<i64> {
        let (positions, offset) = self.slots[slot];
        let (&left, rest) = positions.split_first()?;
        self.slots[slot].0 = rest;
        if self.taken.get(slot) == Some(&Some(left)) {
            self.taken[slot] = None;
            self.owners.remove(&left);
        }
        Some(shift(*rest.first()?, offset))
    }

    /// Whether all slots can have positions of their own, with shifts up to `limit`.
    fn assign_all(&mut self, limit: i64) -> bool {
        let len = self.slots.len();
        self.taken.resize(len, None);
        (0..len).all(|slot| {
            self.taken[slot].is_some() || self.assign(slot, limit, &mut vec![false; len])
        })
    }

    /// Gives a slot a free position, or else that of a slot that can move: an augmenting path.
    fn assign(&mut self, slot: usize, limit: i64, visited: &mut [bool]) -> bool {
        visited[slot] = true;
        let (positions, offset) = self.slots[slot];
        let possible = positions.iter().copied();
        let mut possible = possible.take_while(|&position| shift(position, offset) <= limit);
        let free = possible.clone().find(|p| !self.owners.contains_key(p));
        let found = free.or_else(|| {
            possible.find(|position| {
                let owner = self.owners[position];
                !visited[owner] && self.assign(owner, limit, visited)
            })
        });
        if let Some(position) = found {
            self.owners.insert(position, slot);
            self.taken[slot] = Some(position);
        }
        found.is_some()
    }
}
