//! A copy of some rows' [1-bit codes](super::codes) in blocks of 32, which a scan reads in order.
//!
//! Such a scan pays for every row of the copy, so that holds only the rows that recent scans have
//! asked for. It leaves out deleted and expired rows, and those that a constant filter refuses. A scan
//! gives the same result with any copy, or with none.

use std::sync::{Arc, Mutex, PoisonError};

use super::codes::{Reserved, Table};
use crate::{
    allow::BitSet,
    kernel::lookup::ROWS,
    search::{Cancel, SparePriority},
};

/// The cost of gathering a row's code from the table. Reading it from a stored block costs one.
const GATHER_COST: usize = 3;
/// The cost of copying a row's code into a stored block.
const COPY_COST: usize = 8;
/// Scans are counted in periods of this many, so that rows which no scan needs any more are forgotten.
pub(super) const PERIOD_SCANS: usize = 64;
/// A copy is replaced only after this many scans of a period, so that a few scans do not displace
/// what most others need.
pub(super) const REPLACING_SCANS_MIN: usize = PERIOD_SCANS / 2;
/// A scan of less than `1 / SHARE_MIN_DIVISOR` of the rows always gathers them. Keeping track of its
/// rows would take a large part of what a copy can save.
const SHARE_MIN_DIVISOR: usize = 32;

/// The codes of some rows, in blocks.
pub(super) struct StoredBlocks {
    members: BitSet,
    /// The members in ascending order, which is their order in the blocks.
    pub(super) rows: Vec<u32>,
    pub(super) codes: Reserved,
}

impl StoredBlocks {
    /// Copies the codes of `members`. `None` if there is no spare memory.
    fn copy(table: &Table, members: BitSet, cancel: &Cancel) -> Option<Self> {
        let count = members.count();
        let block_words = table.block_words();
        let words = count.div_ceil(ROWS) * block_words;
        let other_bytes = count * size_of::<u32>() + size_of_val(members.words());
        let mut codes = Reserved::zeros(words, other_bytes, SparePriority::Low, cancel)?;
        let rows = members.positions();
        for (rows, block) in rows.chunks(ROWS).zip(codes.words.chunks_mut(block_words)) {
            table.gather(rows, block);
        }
        Some(Self {
            members,
            rows,
            codes,
        })
    }

    /// Whether reading all blocks is faster than gathering this many rows.
    fn saves_time_for(&self, rows: usize) -> bool {
        self.rows.len() < GATHER_COST * rows
    }
}

/// The current copy of one table, and what decides when to replace it.
#[derive(Default)]
pub(super) struct BlockCache {
    stored: Mutex<Option<Arc<StoredBlocks>>>,
    /// Stays locked while a copy is made. Other scans do not wait for it, and are not counted.
    demand: Mutex<Option<Demand>>,
}

/// What the scans of the current period have asked for.
struct Demand {
    scans: usize,
    /// The union of their rows.
    rows: BitSet,
    /// About what they would have saved with a copy of `rows`.
    savings: usize,
}

impl BlockCache {
    /// Returns blocks that contain all rows of `allowed`, if reading those is faster than
    /// gathering. May make a new copy for later scans, which takes as long as several scans.
    pub(super) fn for_scan(
        &self,
        table: &Table,
        allowed: &BitSet,
        cancel: &Cancel,
    ) -> Option<Arc<StoredBlocks>> {
        let count = allowed.count();
        if count < allowed.len() / SHARE_MIN_DIVISOR {
            return None;
        }
        let usable = self
            .stored()
            .filter(|it| it.saves_time_for(count) && allowed.is_subset(&it.members));
        let cost = usable
            .as_ref()
            .map_or(GATHER_COST * count, |it| it.rows.len());
        self.record_scan(table, allowed, cost, cancel);
        usable
    }

    /// Counts a scan, and makes a new copy if the counted scans would have saved what that costs.
    /// A new copy begins a new period.
    fn record_scan(&self, table: &Table, allowed: &BitSet, cost: usize, cancel: &Cancel) {
        let Ok(mut counted) = self.demand.try_lock() else {
            return;
        };
        let mut demand = counted.take().unwrap_or_else(|| Demand {
            scans: 0,
            rows: BitSet::new(allowed.len()),
            savings: 0,
        });
        demand.scans += 1;
        demand.rows.or(allowed);
        let rows = demand.rows.count();
        demand.savings += cost.saturating_sub(rows);
        // Only a scan that would gain from the copy makes it, so that a short scan stays short.
        let pays_off = cost > rows && demand.savings >= COPY_COST * rows;
        if pays_off && (demand.scans >= REPLACING_SCANS_MIN || self.stored().is_none()) {
            // There may be no memory for two copies.
            self.store(None);
            self.store(StoredBlocks::copy(table, demand.rows, cancel));
        } else if demand.scans < PERIOD_SCANS {
            *counted = Some(demand);
        }
    }

    pub(super) fn stored(&self) -> Option<Arc<StoredBlocks>> {
        let stored = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        stored.clone()
    }

    fn store(&self, blocks: Option<StoredBlocks>) {
        *self.stored.lock().unwrap_or_else(PoisonError::into_inner) = blocks.map(Arc::new);
    }
}
