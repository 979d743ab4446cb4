//! Encodes the blocks that one walk expands, on a query-node that has not derived them all.
//!
//! The blocks are bit for bit those of [`super::derived`], so the walk finds the same. It only takes longer.

use std::collections::HashMap;

use super::{
    BackLinks,
    encoder::{RotatedRow, Scratch},
};
use crate::{
    aligned::Aligned,
    hnsw::{
        index::{Codes, HnswIndex},
        walk::Links,
    },
    kernel::lookup::{ROWS, TAIL},
};

/// A walk keeps this many rotated elements, in 4 MiB. The blocks of near nodes share many neighbours.
const KEPT_ELEMENTS: usize = 1 << 21;

/// The encoder of one walk.
pub(in crate::hnsw) struct OnDemand<'a> {
    back_links: &'a BackLinks,
    links: Links<'a>,
    codes: &'a Codes,
    /// For each node whose row is in `rotated`, the position of that row and its squared length.
    places: HashMap<u32, (usize, f32)>,
    rotated: Vec<i16>,
    floats: Vec<f32>,
    scratch: Scratch,
    block: Aligned<u32>,
}

impl<'a> OnDemand<'a> {
    pub(super) fn new(index: &'a HnswIndex, codes: &'a Codes, back_links: &'a BackLinks) -> Self {
        let encoder = &back_links.encoder;
        Self {
            back_links,
            links: index.base(),
            codes,
            places: HashMap::new(),
            rotated: Vec::new(),
            floats: vec![0.0; encoder.width],
            scratch: Scratch::default(),
            block: Aligned::zeros(encoder.bits + TAIL),
        }
    }

    /// The block of a node.
    #[cold]
    pub(super) fn block_of(&mut self, node: u32) -> &[u32] {
        let encoder = &self.back_links.encoder;
        let width = encoder.width;
        if self.rotated.len() + (ROWS + 1) * width > KEPT_ELEMENTS {
            self.places.clear();
            self.rotated.clear();
        }
        let neighbours = self.back_links.neighbours(self.links, node);
        for needed in neighbours.clone().chain([node]) {
            self.places.entry(needed).or_insert_with(|| {
                let at = self.rotated.len();
                self.rotated.resize(at + width, 0);
                let rotated = &mut self.rotated[at..];
                (
                    at,
                    encoder.rotate(self.codes, needed, &mut self.floats, rotated),
                )
            });
        }
        let row_of = |node| {
            let (at, square) = self.places[&node];
            let values = &self.rotated[at..][..width];
            RotatedRow { values, square }
        };
        // The build of the file has checked that all numbers are finite.
        encoder.encode(node, neighbours, row_of, &mut self.block, &mut self.scratch);
        &self.block
    }
}
