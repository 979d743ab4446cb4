//! Estimates from a walk's beam how likely it is that hits are missing.
//!
//! A hit is missed if no node of the beam links to it. That is less likely the more links there are
//! between the found hits and the beam. This count says nothing about other parts of the graph,
//! which matter if the query is unlike the rows. Its [`Traits`] tell whether it is.

use holdfast_types::Metric;

use super::{
    blocks::links_in_block,
    index::{Codes, HnswIndex},
    layout::HnswLayout,
    walk::Candidate,
};
use crate::{
    calibration::{Evidence, JUDGED, Neighbourhood, Traits},
    kernel::{floats, prefetch, with_wide_vectors},
    reused::{Reused, reused},
};

/// Number of a node's links whose length is measured.
const LINKS_MEASURED: usize = 3;
/// Number of rows whose directions are averaged.
const CENTRE_ROWS: usize = 1_024;
/// The links of at most this many hits are counted.
const HITS_COUNTED: usize = 32;
/// Words per node in the hashed bit set of a beam's nodes. The false positive rate is 1 in 256.
const WORDS_PER_NODE: usize = 4;

/// Computes the [`Evidence`] for each successive beam of one walk.
pub(super) struct Judge<'a> {
    index: &'a HnswIndex,
    query_length: f32,
    /// The squared distance from the query to the centre of the rows.
    from_centre: f32,
    /// The hits so far, unless the index has records, which say the same.
    measured: Vec<(u32, Surroundings)>,
    in_beam: Reused<Vec<u64>>,
    width: usize,
    traits: Traits,
}

impl<'a> Judge<'a> {
    pub(super) fn new(index: &'a HnswIndex, query: &[f32]) -> Self {
        let query_length = floats::dot(query, query).sqrt();
        let (centre, scale) = match index.codes() {
            None => (&[][..], 1.0),
            // With inner products, only the direction of a query counts.
            Some(codes) if index.metric() == Metric::Ip => {
                let mean = || mean_direction(index, codes);
                (
                    &index.mean_direction.get_or_init(mean)[..],
                    query_length.recip(),
                )
            }
            Some(codes) => (codes.mean.get(), 1.0),
        };
        Self {
            index,
            query_length,
            from_centre: floats::sum_of(query, centre, |x, mean| (scale * x - mean).powi(2)),
            measured: Vec::new(),
            in_beam: reused!(Vec<u64>),
            width: 1,
            traits: Traits::default(),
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
        self.traits = self.traits(nearest);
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
        Evidence::new(self.width, inside as f32 / count as f32, self.traits)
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
            None if self.index.layout() == HnswLayout::Derived => {
                links_in_block(self.index.base(), node)
            }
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

    /// The traits of a query with these nearest rows. Without codes, all queries have the same.
    fn traits(&mut self, hits: &[Candidate]) -> Traits {
        let Some(codes) = self.index.codes() else {
            return Traits::default();
        };
        let records = self.index.records();
        if records.is_none() {
            self.measure(hits, codes);
        }
        let metric = self.index.metric();
        let mut squares = [0.0; JUDGED];
        let mut count = 0;
        let mut from_links = 0.0;
        let mut from_centre = 0.0;
        for &Candidate { distance, node } in hits {
            let measured = || self.measured.iter().find(|it| it.0 == node).map(|it| it.1);
            let known = records.map(|it| it.surroundings(node)).or_else(measured);
            let Some(surroundings) = known.filter(|_| !self.links(node).is_empty()) else {
                continue;
            };
            from_links += surroundings.link_square;
            from_centre += surroundings.code_square;
            squares[count] = match metric {
                Metric::L2 => distance,
                Metric::Cosine => 2.0 + 2.0 * distance,
                _ => {
                    let length = codes.scale * surroundings.code_square.sqrt().max(1.0);
                    2.0 + 2.0 * distance / (self.query_length * length)
                }
            };
            count += 1;
        }
        let squares = &mut squares[..count];
        squares.sort_unstable_by(f32::total_cmp);
        let hits_from_centre = from_centre / count as f32 * codes.scale * codes.scale;
        Traits::of(&Neighbourhood {
            hits: squares,
            from_centre: self.from_centre,
            hits_from_centre: if metric == Metric::Ip {
                f32::NAN
            } else {
                hits_from_centre
            },
            // The distance to copies of the query may round to zero, so keep the ratio positive.
            remoteness: (squares.iter().sum::<f32>() / from_links).max(1e-3),
        })
    }
}

/// The mean of the directions of some rows. It stands in for the mean, which codes for inner products lack.
fn mean_direction(index: &HnswIndex, codes: &Codes) -> Vec<f32> {
    let nodes = (0..index.len() as u32).step_by(index.len().div_ceil(CENTRE_ROWS).max(1));
    let count = nodes.len() as f32;
    let mut mean = vec![0.0; index.dim()];
    for own in nodes.map(|node| codes.of(node)) {
        let weight = (count * dot(own, own).sqrt().max(1.0)).recip();
        for (mean, code) in mean.iter_mut().zip(own) {
            *mean += weight * f32::from((code ^ 0x80).cast_signed());
        }
    }
    mean
}

/// What the traits of a query need to know about one of its hits.
#[derive(Clone, Copy)]
pub(super) struct Surroundings {
    /// The mean squared distance from the node to its neighbours; for inner products, that between
    /// their directions.
    pub(super) link_square: f32,
    /// The squared length of the node's codes. Except for inner products, that is its squared distance
    /// from the centre, in steps of a code.
    pub(super) code_square: f32,
}

impl Surroundings {
    pub(super) fn measure(index: &HnswIndex, codes: &Codes, node: u32) -> Self {
        with_wide_vectors(
            #[inline(always)]
            || {
                let own = codes.of(node);
                let is_inner_product = index.metric() == Metric::Ip;
                let code_square = dot(own, own);
                let mut sum = 0.0;
                for to in measured_links(index.base().of(node as usize)) {
                    sum += if is_inner_product {
                        let other = codes.of(to);
                        let lengths = (code_square * dot(other, other)).sqrt().max(1.0);
                        2.0 - 2.0 * dot(own, other) / lengths
                    } else {
                        codes.squared_distance(node, to) as f32 * codes.scale * codes.scale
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
