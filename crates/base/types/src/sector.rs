//! The tree into which merges divide the rows of a large shard.

/// A node of the tree into which merges divide the rows of a large shard. A sector stands for a range
/// of the hashes of namespaces, or for a part of the vector space.
///
/// The number is the path from the root: a one, followed by four bits for each step. So a sector
/// sorts after its ancestors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sector(u64);

impl Sector {
    /// The sector that has all rows.
    pub const ROOT: Self = Self(1);
    /// Number of children of a sector.
    pub const CHILDREN: usize = 16;
    /// Sectors of this depth are not divided. Their path has all bits of a namespace's hash.
    pub const DEPTH_MAX: u32 = 8;

    /// The sector with this [number](Self::number), if there is one.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        let bits = number.checked_ilog2()?;
        (bits % 4 == 0 && bits / 4 <= Self::DEPTH_MAX).then_some(Self(number))
    }

    /// The deepest sector that has the namespaces with this hash.
    #[must_use]
    pub fn of_hash(hash: u32) -> Self {
        Self(1 << 32 | u64::from(hash))
    }

    /// The form in which the sector is stored.
    #[must_use]
    pub fn number(self) -> u64 {
        self.0
    }

    /// Number of steps from the root.
    #[must_use]
    pub fn depth(self) -> u32 {
        self.0.ilog2() / 4
    }

    /// The sector's child with the number `which`, counted from 0.
    #[must_use]
    pub fn child(self, which: usize) -> Self {
        Self(self.0 << 4 | (which % Self::CHILDREN) as u64)
    }

    /// The sector's parent, its grandparent, and so on up to the root.
    pub fn ancestors(self) -> impl Iterator<Item = Self> {
        (1..=self.depth()).map(move |steps| Self(self.0 >> (4 * steps)))
    }

    /// The child of this sector on the way to `other`. `None` unless `other` lies below this sector.
    #[must_use]
    pub fn child_towards(self, other: Self) -> Option<Self> {
        let steps = other.depth().checked_sub(self.depth() + 1)?;
        let child = other.0 >> (4 * steps);
        (child >> 4 == self.0).then_some(Self(child))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_a_path_is_a_digit_of_the_hash() {
        let sector = Sector::ROOT.child(9);
        let towards = |hash| sector.child_towards(Sector::of_hash(hash));
        assert_eq!(towards(0x93ff_0000), Some(sector.child(3)));
        assert_eq!(towards(0xa300_0000), None);
        assert_eq!(sector.child_towards(sector), None);
        assert!(sector.child(3).ancestors().eq([sector, Sector::ROOT]));
        assert_eq!(Sector::from_number(sector.number()), Some(sector));
        assert_eq!([0, 2, 1 << 36].map(Sector::from_number), [None; 3]);
    }
}
