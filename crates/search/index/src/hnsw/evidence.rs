//! Estimates from a walk's beam how likely it is that hits are missing.
//!
//! A hit is missed if no node of the beam links to it. That is less likely the more links there are
//! between the found hits and the beam. This count says nothing about other parts of the graph,
//! which matter if the query is farther from its hits than they are from their neighbours.

use holdfast_types::Metric;

use super::{
    index::{Codes, HnswIndex},
    walk::Candidate,
};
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
    /// The hits so far, unless the index has records, which say the same.
    measured: Vec<(u32, Surroundings)>,
    in_beam: Vec<u64>,
    width: usize,
    remoteness: f32,
}

impl<'a> Judge<'a> {
    pub(super) fn new(index: &'a HnswIndex, query: &[f32]) -> Self {
        Self {
            index,
            query_length: floats::dot(query, query).sqrt(),
            measured: Vec::new(),
            in_beam: Vec::new(),
            width: 1,
            remoteness: 1.0,
        }
    }

    /// Records the walk's next beam, which must be sorted nearest first.
    pub(super) fn look_at(&mut self, beam: &[Candidate]) {
        let nearest = &beam[..JUDGED.min(beam.len())];
        for hit in nearest {
            prefetch(self.links(hit.node));
        }
        self.width = beam.len().max(1);
        self.in_beam.clear();
        self.in_beam.resize(WORDS_PER_NODE * self.width, 0);
        for candidate in beam {
            let (word, bit) = self.place(candidate.node);
            self.in_beam[word] |= bit;
        }
        // The distance to copies of the query may round to zero, so keep the ratio positive.
        self.remoteness = self.remoteness(nearest).max(1e-3);
    }

    /// The evidence for the first `limit` of `hits`, which are in the last beam.
    pub(super) fn evidence(&self, hits: &[Candidate], limit: usize) -> Evidence {
        let hits = &hits[..limit.max(JUDGED).min(hits.len())];
        let counted = hits
            .iter()
            .step_by(hits.len().div_ceil(HITS_COUNTED).max(1));
        let count = counted.len();
        let mut inside = 0;
        for hit in counted {
            for &to in self.links(hit.node) {
                let (word, bit) = self.place(to);
                inside += u32::from(self.in_beam[word] & bit != 0);
            }
        }
        Evidence::new(self.width, inside as f32 / count as f32, self.remoteness)
    }

    #[inline(always)]
    fn place(&self, node: u32) -> (usize, u64) {
        let at = (u64::from(node.wrapping_mul(0x9e37_79b1)) * 64 * self.in_beam.len() as u64) >> 32;
        (at as usize / 64, 1 << (at % 64))
    }

    #[inline(always)]
    fn links(&self, node: u32) -> &'a [u32] {
        match self.index.records() {
            Some(records) => records.links(node),
            None => self.index.base().of(node as usize),
        }
    }

    /// Measures the surroundings of those `hits` that are new.
    fn measure(&mut self, hits: &[Candidate], codes: &Codes) {
        let is_new = |hit: &&Candidate| self.measured.iter().all(|it| it.0 != hit.node);
        let mut new = [0; JUDGED];
        let count = (new.iter_mut().zip(hits.iter().filter(is_new)))
            .map(|(node, hit)| *node = hit.node)
            .count();
        // The codes for all hits are fetched together.
        for &node in &new[..count] {
            measured_links(self.links(node)).for_each(|to| prefetch(codes.of(to)));
        }
        let measure = |&node| (node, Surroundings::measure(self.index, codes, node));
        self.measured.extend(new[..count].iter().map(measure));
    }

    /// The squared distances of `hits` from the query, divided by those from their neighbours; for inner
    /// products, those between their directions. Without codes all queries count as equally remote.
    fn remoteness(&mut self, hits: &[Candidate]) -> f32 {
        let Some(codes) = self.index.codes() else {
            return f32::NAN;
        };
        let records = self.index.records();
        if records.is_none() {
            self.measure(hits, codes);
        }
        let mut from_query = 0.0;
        let mut from_links = 0.0;
        for &Candidate { distance, node } in hits {
            let measured = || self.measured.iter().find(|it| it.0 == node).map(|it| it.1);
            let known = records.map(|it| it.surroundings(node)).or_else(measured);
            let Some(surroundings) = known.filter(|_| !self.links(node).is_empty()) else {
                continue;
            };
            from_links += surroundings.link_square;
            from_query += match self.index.metric() {
                Metric::L2 => distance,
                Metric::Cosine => 2.0 + 2.0 * distance,
                _ => {
                    let length = codes.scale * surroundings.code_square.sqrt().max(1.0);
                    2.0 + 2.0 * distance / (self.query_length * length)
                }
            };
        }
        from_query / from_links
    }
}

/// What the remoteness of a query needs to know about one of its hits.
#[derive(Clone, Copy)]
pub(super) struct Surroundings {
    /// The mean squared distance from the node to its neighbours; for inner products, that between
    /// their directions.
    pub(super) link_square: f32,
    /// The squared length of the node's codes. Only for inner products.
    pub(super) code_square: f32,
}

impl Surroundings {
    pub(super) fn measure(index: &HnswIndex, codes: &Codes, node: u32) -> Self {
        with_wide_vectors(
            #[inline(always)]
            || {
                let own = codes.of(node);
                let is_inner_product = index.metric() == Metric::Ip;
                let code_square = if is_inner_product { dot(own, own) } else { 0.0 };
                let mut sum = 0.0;
                for to in measured_links(index.base().of(node as usize)) {
                    let other = codes.of(to);
                    sum += if is_inner_product {
                        let lengths = (code_square * dot(other, other)).sqrt().max(1.0);
                        2.0 - 2.0 * dot(own, other) / lengths
                    } else {
                        squared_distance(own, other) * codes.scale * codes.scale
                    };
                }
                Self {
                    link_square: sum / LINKS_MEASURED as f32,
                    code_square,
                }
            },
        )
    }
}

/// The links whose length is measured, which are spread evenly over all.
#[inline(always)]
fn measured_links(links: &[u32]) -> impl Iterator<Item = u32> {
    let position = |i| (2 * i + 1) * links.len() / (2 * LINKS_MEASURED);
    (0..LINKS_MEASURED).filter_map(move |i| links.get(position(i)).copied())
}

/// The squared distance between two rows of stored codes.
#[inline(always)]
fn squared_distance(a: &[u8], b: &[u8]) -> f32 {
    let mut sum = 0_i32;
    for (&a, &b) in a.iter().zip(b) {
        let difference = i32::from(i16::from(a).wrapping_sub(i16::from(b)));
        sum = sum.wrapping_add(difference.wrapping_mul(difference));
    }
    sum.cast_unsigned() as f32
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
