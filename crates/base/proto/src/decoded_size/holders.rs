//! Where decoded values are kept, and how much memory that takes.

/// The minimum size of an allocation.
const ALLOCATED_MIN: u64 = 32;
/// The allocator's overhead per allocation.
const ALLOCATED_HEAD: u64 = 8;
/// The largest element size for which a list starts with a capacity of four.
const SMALL_ELEMENT: usize = 1024;
/// The extra bytes at the end of a hash table's allocation.
const TABLE_END: u64 = 32;

/// The container of a field's values. Each payload is the size of one value in bytes.
#[derive(Clone, Copy)]
pub(super) enum Holder {
    /// In the message itself.
    Inline,
    Boxed(usize),
    List(usize),
    Table(usize),
}

impl Holder {
    /// Returns the additional bytes that the container takes when it grows from `before` to `after`
    /// values.
    pub(super) fn growth(self, before: u32, after: u32) -> u64 {
        let has_room = matches!(self, Self::List(_)) && before > 0 && !before.is_power_of_two();
        if has_room && after - before <= 1 {
            0
        } else {
            self.bytes(after) - self.bytes(before)
        }
    }

    /// Returns the heap bytes that the container takes with `count` values.
    fn bytes(self, count: u32) -> u64 {
        let count = u64::from(count);
        match self {
            Self::Inline => 0,
            _ if count == 0 => 0,
            Self::Boxed(size) => allocated(size as u64),
            Self::List(size) => {
                let least = match size {
                    1 => 8,
                    2..=SMALL_ELEMENT => 4,
                    _ => 1,
                };
                // A list doubles when it is full.
                allocated(count.next_power_of_two().max(least) * size as u64)
            }
            Self::Table(size) => {
                // A table doubles when seven eighths of it are taken. Each slot has a control byte.
                let places = (count * 8).div_ceil(7).next_power_of_two().max(4);
                allocated(places * (size as u64 + 1) + TABLE_END)
            }
        }
    }
}

/// Returns the real size of an allocation of `bytes`, including allocator overhead.
pub(super) fn allocated(bytes: u64) -> u64 {
    match bytes {
        0 => 0,
        _ => (bytes + ALLOCATED_HEAD)
            .next_multiple_of(16)
            .max(ALLOCATED_MIN),
    }
}
