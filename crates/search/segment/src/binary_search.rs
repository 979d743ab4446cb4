//! Binary searches for many values in one sorted list.
//!
//! Each step of a single search waits for the one before, and in a long list it waits for memory.
//! Several searches that take their steps in turns wait at the same time.

use std::hint::select_unpredictable;

/// Number of searches that run together. A processor can't wait for many more cache lines.
const BATCH: usize = 16;

/// Like [`slice::partition_point`] for each of `values`, in a list of `len` items. `is_before` says
/// whether the item at a position comes before a value. Returns each value with its point, in the order of
/// `values`.
pub(crate) fn partition_points<T>(
    len: usize,
    values: impl IntoIterator<Item = T>,
    is_before: impl Fn(usize, &T) -> bool,
) -> impl Iterator<Item = (T, usize)> {
    let mut values = values.into_iter().map(|value| (value, 0));
    let mut batch = Vec::new();
    std::iter::from_fn(move || {
        if batch.is_empty() {
            batch.extend(values.by_ref().take(BATCH));
            batch.reverse();
            // Each point lies in `start..=start + size`.
            let mut size = len;
            while size > 0 {
                let half = size / 2;
                for (value, start) in &mut batch {
                    let is_later = is_before(*start + half, value);
                    *start += select_unpredictable(is_later, size - half, 0);
                }
                size = half;
            }
        }
        batch.pop()
    })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn the_points_are_those_of_single_searches(
            mut list in vec(0..50, 0..70),
            values in vec(-1..52, 0..3 * BATCH),
        ) {
            list.sort_unstable();
            let found = partition_points(list.len(), &values, |at, value| list[at] < **value);
            let expected = values.iter().map(|value| (value, list.partition_point(|it| it < value)));
            prop_assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
        }
    }
}
