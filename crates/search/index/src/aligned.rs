//! Arrays that are read at random: aligned to cache lines, and on huge pages where possible. With
//! small pages, nearly every step of a graph walk misses the TLB.

use std::{
    marker::PhantomData,
    ops::{Deref, DerefMut},
};

use holdfast_os::advise_huge_pages;

use crate::{
    file::{ALIGNMENT, Pod},
    reused::Reused,
};

/// An array that starts at a cache line.
pub(crate) struct Aligned<T, B = Vec<T>> {
    /// The allocation. The aligned array is `items[start..]`.
    items: B,
    start: usize,
    of: PhantomData<T>,
}

/// An aligned array of one query.
pub(crate) type ReusedAligned<T> = Aligned<T, Reused<Vec<T>>>;

/// Shortens `items` to `len` from their first cache line on, and returns where that is.
fn align<T>(items: &mut Vec<T>, len: usize) -> usize {
    let start = items.as_ptr().addr().wrapping_neg() % ALIGNMENT / size_of::<T>();
    items.truncate(start + len);
    start
}

impl<T: Pod + Default> Aligned<T> {
    pub(crate) fn zeros(len: usize) -> Self {
        let mut items = vec![T::default(); len + ALIGNMENT / size_of::<T>()];
        advise_huge_pages(&items);
        Self {
            start: align(&mut items, len),
            items,
            of: PhantomData,
        }
    }
}

impl<T: Pod + Default + 'static> ReusedAligned<T> {
    /// `len` zeros in an empty buffer.
    #[inline(always)]
    pub(crate) fn zeros_in(mut items: Reused<Vec<T>>, len: usize) -> Self {
        items.resize(len + ALIGNMENT / size_of::<T>(), T::default());
        Self {
            start: align(&mut items, len),
            items,
            of: PhantomData,
        }
    }
}

impl<T, B: AsRef<[T]>> Deref for Aligned<T, B> {
    type Target = [T];

    #[inline(always)]
    fn deref(&self) -> &[T] {
        &self.items.as_ref()[self.start..]
    }
}

impl<T, B: AsRef<[T]> + AsMut<[T]>> DerefMut for Aligned<T, B> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items.as_mut()[self.start..]
    }
}

impl<T> AsRef<[T]> for Aligned<T> {
    fn as_ref(&self) -> &[T] {
        self
    }
}
