//! Which log-nodes hold the copies of a segment, and which of them together are enough.

use std::{fmt, sync::Arc};

/// Maximum number of holders that can count towards a quorum. Metadata and messages never name that
/// many.
const COUNTED_MAX: usize = u64::BITS as usize;

/// A failure domain: everything in it may fail together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(pub Arc<str>);

/// Identity of a disk: created with the disk, never reused. A wiped or replaced disk gets a new
/// one, so its missing data is never mistaken for an answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorageId(pub [u8; 16]);

impl fmt::Display for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A log-node as a segment's descriptor names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyHolder {
    /// The node's name, by which its address is found.
    pub node: Arc<str>,
    /// The id of the disk that was chosen to hold the copy.
    pub storage: StorageId,
    /// The node's failure domain.
    pub zone: Zone,
}

/// The holders of a segment's copies. They never change while the segment is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copies {
    /// The log-nodes that hold a copy, usually three. Messages refer to them by index.
    pub holders: Vec<CopyHolder>,
    /// Durable copies required before an acknowledgement.
    pub quorum: usize,
    /// Number of zones that the durable copies must span before an acknowledgement.
    pub zones: usize,
}

impl Copies {
    /// Whether the holders at these indexes are enough for an acknowledgement, a repair or a seal.
    #[must_use]
    pub fn suffice(&self, indexes: impl IntoIterator<Item = usize>) -> bool {
        let (holders, zones) = self.count(indexes);
        holders >= self.quorum && zones >= self.zones
    }

    /// How many different holders are at these indexes, and in how many zones.
    pub(crate) fn count(&self, indexes: impl IntoIterator<Item = usize>) -> (usize, usize) {
        // Called at every step of a writer, so it does not allocate.
        let mut seen = 0_u64;
        let mut zones = 0;
        let known = |seen: u64| (0..self.holders.len()).filter(move |i| seen & 1 << i != 0);
        for i in indexes {
            if i >= self.holders.len().min(COUNTED_MAX) || seen & 1 << i != 0 {
                continue;
            }
            let zone = &self.holders[i].zone;
            zones += usize::from(known(seen).all(|other| self.holders[other].zone != *zone));
            seen |= 1 << i;
        }
        (seen.count_ones() as usize, zones)
    }

    /// Whether the remaining holders are still enough for an acknowledgement after any one is lost.
    #[must_use]
    pub fn tolerate_any_loss(&self) -> bool {
        let all = 0..self.holders.len();
        let without = |lost: usize| all.clone().filter(move |&i| i != lost);
        all.clone().all(|lost| self.suffice(without(lost)))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{copies, nodes};

    #[test]
    fn two_copies_in_one_zone_are_not_enough() {
        let copies = copies(&nodes(&["a", "a", "b"]));
        assert!(!copies.suffice([0, 1]));
        assert!(copies.suffice([0, 2]));
        assert!(copies.suffice([0, 1, 2]));
        assert!(!copies.suffice([2, 2]), "one holder counts once");
        assert!(!copies.suffice([2, 9]), "there is no holder 9");
    }
}
