//! Sets of the codes of a dictionary.

use std::ops::Range;

/// A set of codes, as ascending ranges that are not empty and do not touch each other.
#[derive(Debug)]
pub(crate) struct CodeSet(Vec<Range<usize>>);

impl CodeSet {
    /// The codes that are in any of the ranges.
    pub(super) fn union(ranges: impl IntoIterator<Item = Range<usize>>) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|it| !it.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        Self(ranges)
    }

    /// The codes below `len` that are not in this set.
    pub(super) fn complement(&self, len: usize) -> Self {
        let starts = [0].into_iter().chain(self.0.iter().map(|range| range.end));
        let ends = self.0.iter().map(|range| range.start).chain([len]);
        Self::union(starts.zip(ends).map(|(start, end)| start..end))
    }

    pub(super) fn contains(&self, code: usize) -> bool {
        let at = self.0.partition_point(|range| range.end <= code);
        self.0.get(at).is_some_and(|range| range.start <= code)
    }

    pub(super) fn ranges(&self) -> &[Range<usize>] {
        &self.0
    }

    pub(super) fn into_ranges(self) -> Vec<Range<usize>> {
        self.0
    }
}

impl From<Range<usize>> for CodeSet {
    fn from(range: Range<usize>) -> Self {
        Self::union([range])
    }
}

impl FromIterator<usize> for CodeSet {
    fn from_iter<I: IntoIterator<Item = usize>>(codes: I) -> Self {
        let mut ranges: Vec<Range<usize>> = Vec::new();
        codes.into_iter().for_each(|code| match ranges.last_mut() {
            Some(last) if last.end == code => last.end += 1,
            _ => ranges.push(code..code + 1),
        });
        Self::union(ranges)
    }
}
