//! Estimates from a walk's beam how likely it is that hits are missing.
//!
//! A hit is missed if no node of the beam links to it. That is less likely the more links there are
//! between the found hits and the beam. This count says nothing about other parts of the graph,
//! which matter if the query is farther from its hits than they are from their neighbours.

use holdfast_types::Metric;

use super::{index::HnswIndex, walk::Candidate};
use crate::{
    calibration::{Evidence, JUDGED},
    kernel::{floats, prefetch, with_wide_vectors},
};

/// Number of a node's links whose length is measured.
const LINKS_MEASURED: usize = 3;
/// The links of at most this many hits are counted.
const HITS_COUNTED: usize = 32;
/// Words per node in the hashed bit set of a beam's nodes. The false positive rate is 1 in 256.
const WORDS_PER_NODE: usize = 4;

/// Computes the [`Evidence`] for each successive beam of one walk.
pub(super) struct Judge<'a> {
    index: &'a HnswIndex,
    query_length: f32,
    /// Nodes with their squared distances from the query and from their neighbours.
    measured: Vec<(u32, [f32; 2])>,
    in_beam: Vec<u64>,
    width: usize,
    remoteness: f32,
}

impl<'a> Judge<'a> {
    pub(super) fn new(index: &'a HnswIndex, query: &[f32]) -> Self {
        Self {
            index,
            query_length: floats::dot(query, query).sqrt(),
            measured: Vec::with_capacity(2 * JUDGED),
            in_beam: Vec::new(),
            width: 1,
            remoteness: 1.0,
        }
    }

    /// Records the walk's next beam, which must be sorted nearest first.
    pub(super) fn look_at(&mut self, beam: &[Candidate]) {
        let nearest = &beam[..JUDGED.min(beam.len())];
        for hit in nearest {
            prefetch(self.index.base().of(hit.node as usize));
        }
        self.width = beam.len().max(1);
        self.in_beam.clear();
        self.in_beam.resize(WORDS_PER_NODE * self.width, 0);
        for candidate in beam {
            let (word, bit) = self.place(candidate.node);
            self.in_beam[word] |= bit;
        }
        let mut from_query = 0.0;
        let mut from_links = 0.0;
        for &hit in nearest {
            let known = self
                .measured
                .iter()
                .find(|it| it.0 == hit.node)
                .map(|it| it.1);
            let squares = known.unwrap_or_else(|| {
                let squares = with_wide_vectors(
                    #[inline(always)]
                    || self.measure(hit),
                );
                self.measured.push((hit.node, squares));
                squares
            });
            from_query += squares[0];
            from_links += squares[1];
        }
        // The distance to copies of the query may round to zero, so keep the ratio positive.
        self.remoteness = (from_query / from_links).max(1e-3);
    }

    /// The evidence for the first `limit` of `hits`, which are in the last beam.
    pub(super) fn evidence(&self, hits: &[Candidate], limit: usize) -> Evidence {
        let hits = &hits[..limit.max(JUDGED).min(hits.len())];
        let counted = hits
            .iter()
            .step_by(hits.len().div_ceil(HITS_COUNTED).max(1));
        let count = counted.len();
        let links = counted.flat_map(|hit| self.index.base().of(hit.node as usize));
        let inside = links
            .map(|&to| self.place(to))
            .filter(|&(word, bit)| self.in_beam[word] & bit != 0);
        Evidence::new(
            self.width,
            inside.count() as f32 / count as f32,
            self.remoteness,
        )
    }

    #[inline(always)]
    fn place(&self, node: u32) -> (usize, u64) {
        let at = (u64::from(node.wrapping_mul(0x9e37_79b1)) * 64 * self.in_beam.len() as u64) >> 32;
        (at as usize / 64, 1 << (at % 64))
    }

    /// The squared distances of a node from the query and from its neighbours; for inner products, those
    /// between their directions. Without codes all queries count as equally remote.
    #[inline(always)]
    fn measure(&self, Candidate { distance, node }: Candidate) -> [f32; 2] {
        let metric = self.index.metric();
        let links = self.index.base().of(node as usize);
        let Some(codes) = self.index.codes().filter(|_| !links.is_empty()) else {
            return [0.0; 2];
        };
        let row = |node: u32| &codes.codes.get()[node as usize * codes.stride..][..codes.stride];
        let others: [&[u8]; LINKS_MEASURED] =
            std::array::from_fn(|i| row(links[(2 * i + 1) * links.len() / (2 * LINKS_MEASURED)]));
        others.into_iter().for_each(prefetch);
        let own = dot(row(node), row(node));
        let mut sum = 0.0;
        for other in others {
            let product = dot(row(node), other);
            let square = dot(other, other);
            sum += match metric {
                Metric::Ip => 2.0 - 2.0 * product / (own * square).sqrt().max(1.0),
                _ => (own + square - 2.0 * product) * codes.scale * codes.scale,
            };
        }
        let from_query = match metric {
            Metric::L2 => distance,
            Metric::Cosine => 2.0 + 2.0 * distance,
            _ => 2.0 + 2.0 * distance / (self.query_length * codes.scale * own.sqrt().max(1.0)),
        };
        [from_query, sum / LINKS_MEASURED as f32]
    }
}

/// The inner product of two rows of stored codes.
#[inline(always)]
fn dot(a: &[u8], b: &[u8]) -> f32 {
    let mut sum = 0_i32;
    for (&a, &b) in a.iter().zip(b) {
        let a = i32::from((a ^ 0x80).cast_signed());
        let b = i32::from((b ^ 0x80).cast_signed());
        sum = sum.wrapping_add(a.wrapping_mul(b));
    }
    sum as f32
}
