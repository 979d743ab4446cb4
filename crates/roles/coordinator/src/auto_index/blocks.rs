//! Decides which refined graphs are walked by blocks. Does no I/O.
//!
//! Query-nodes derive the blocks in memory that their budget lends. A node that has none to lend finds the
//! same hits, but takes many times as long. So graphs get blocks only as far as all of them fit easily.

use std::collections::HashMap;

use holdfast_types::CollectionId;

/// A graph gets blocks if all blocks then take at most this percentage of the query-nodes' budgets. Those
/// lend up to half, less their other uses and what deriving takes.
const PERCENT_TO_GAIN: u64 = 30;
/// A graph keeps its blocks up to this percentage, so that small changes cause no flapping.
const PERCENT_TO_KEEP: u64 = 40;

/// A graph that has blocks, or should get them.
#[derive(Clone, Copy)]
pub(super) struct Request {
    /// The size of the blocks, summed over all replicas.
    pub(super) bytes: u64,
    pub(super) has_blocks: bool,
}

/// The bytes of blocks that each loaded collection has been granted.
#[derive(Default)]
pub(super) struct Grants(HashMap<CollectionId, u64>);

impl Grants {
    /// Replaces the grant of a collection. Returns for each request whether it is granted.
    pub(super) fn choose(
        &mut self,
        collection: CollectionId,
        requests: &[Request],
        budgets: u64,
    ) -> Vec<bool> {
        self.0.remove(&collection);
        if requests.is_empty() {
            return Vec::new();
        }
        let others: u64 = self.0.values().sum();
        let mut granted = vec![false; requests.len()];
        let mut order = Vec::from_iter(requests.iter().zip(&mut granted));
        order.sort_by_key(|(request, _)| (!request.has_blocks, request.bytes));
        let mut own = 0;
        for (request, is_granted) in order {
            let percent = if request.has_blocks {
                PERCENT_TO_KEEP
            } else {
                PERCENT_TO_GAIN
            };
            *is_granted = others + own + request.bytes <= budgets / 100 * percent;
            if *is_granted {
                own += request.bytes;
            }
        }
        self.0.insert(collection, own);
        granted
    }

    pub(super) fn retain(&mut self, keep: impl Fn(CollectionId) -> bool) {
        self.0.retain(|id, _| keep(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_all_collections_share_a_part_of_the_budgets() {
        let mut grants = Grants::default();
        let mut choose = |id, requests: &[(u64, bool)]| {
            let request = |&(bytes, has_blocks): &(u64, bool)| Request { bytes, has_blocks };
            let requests = Vec::from_iter(requests.iter().map(request));
            grants.choose(CollectionId(id), &requests, 1_000)
        };
        assert_eq!(choose(1, &[(250, false), (100, false)]), [false, true]);
        assert_eq!(choose(2, &[(250, false)]), [false]);
        assert_eq!(choose(2, &[(250, true), (10, false)]), [true, false]);
        assert_eq!(choose(1, &[(200, true)]), [false]);
        assert!(choose(2, &[]).is_empty());
        assert_eq!(choose(1, &[(300, false)]), [true]);
    }
}
