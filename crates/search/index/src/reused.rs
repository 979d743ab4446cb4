//! Buffers that a thread keeps from one query to the next.
//!
//! A query needs a dozen buffers of some kilobytes. Allocating them would take a tenth of its time.

use std::{
    cell::Cell,
    collections::BinaryHeap,
    ops::{Deref, DerefMut},
    thread::LocalKey,
};

/// A thread keeps no buffer that is larger than this.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// Returns an empty [`Reused`] buffer of this type. Each place in the code has its own on each thread.
macro_rules! reused {
    ($buffer:ty) => {{
        thread_local! {
            static HOME: std::cell::Cell<$buffer> = const { std::cell::Cell::new(<$buffer>::new()) };
        }
        $crate::reused::Reused::take(&HOME)
    }};
}
pub(crate) use reused;

/// A collection that keeps its memory when it is emptied.
pub(crate) trait Buffer: Default + 'static {
    /// Removes all items, and returns the size of the memory that remains.
    fn empty(&mut self) -> usize;
}

impl<T: 'static> Buffer for Vec<T> {
    fn empty(&mut self) -> usize {
        self.clear();
        self.capacity() * size_of::<T>()
    }
}

impl<T: Ord + 'static> Buffer for BinaryHeap<T> {
    fn empty(&mut self) -> usize {
        self.clear();
        self.capacity() * size_of::<T>()
    }
}

/// A buffer that goes back to its thread when it is dropped.
pub(crate) struct Reused<B: Buffer> {
    buffer: B,
    home: &'static LocalKey<Cell<B>>,
}

impl<B: Buffer> Reused<B> {
    /// The body of [`reused!`].
    pub(crate) fn take(home: &'static LocalKey<Cell<B>>) -> Self {
        Self {
            buffer: home.take(),
            home,
        }
    }
}

impl<B: Buffer> Drop for Reused<B> {
    fn drop(&mut self) {
        if self.buffer.empty() <= KEPT_BYTES_MAX {
            // This fails if the thread is exiting, and the memory is then freed.
            let _ = (self.home).try_with(|home| home.set(std::mem::take(&mut self.buffer)));
        }
    }
}

impl<B: Buffer> Deref for Reused<B> {
    type Target = B;

    #[inline(always)]
    fn deref(&self) -> &B {
        &self.buffer
    }
}

impl<B: Buffer> DerefMut for Reused<B> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut B {
        &mut self.buffer
    }
}

impl<T: 'static> AsRef<[T]> for Reused<Vec<T>> {
    #[inline(always)]
    fn as_ref(&self) -> &[T] {
        self
    }
}

impl<T: 'static> AsMut<[T]> for Reused<Vec<T>> {
    #[inline(always)]
    fn as_mut(&mut self) -> &mut [T] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_empty_unless_it_is_large_or_in_use() {
        let take = || reused!(Vec<u8>);
        take().resize(100, 7);
        let mut first = take();
        assert!(first.is_empty() && first.capacity() >= 100);
        assert_eq!(take().capacity(), 0);
        first.resize(KEPT_BYTES_MAX + 1, 7);
        drop(first);
        assert_eq!(take().capacity(), 0);
    }
}
