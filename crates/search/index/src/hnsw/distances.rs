//! Distances from a query to the nodes of an index: by codes, or by the vectors.

use std::cell::Cell;

use super::{blocks::Records, index::HnswIndex, quantizer::QuantizedQuery, walk::NodeDistance};
use crate::{file::Section, kernel::prefetch};

pub(super) struct CodeDistances<'a> {
    pub(super) query: QuantizedQuery,
    codes: &'a [u8],
    addends: Option<&'a [f32]>,
    /// Another copy of the codes, which a walk over derived blocks reads anyway.
    records: Option<&'a Records>,
    count: &'a Cell<u64>,
}

impl<'a> CodeDistances<'a> {
    /// `None` if the index has no codes. `query` is the result of [`crate::rows::float_query`], and
    /// `count` counts the distances.
    pub(super) fn new(index: &'a HnswIndex, query: &[f32], count: &'a Cell<u64>) -> Option<Self> {
        let codes = index.codes()?;
        let query = QuantizedQuery::new(query, index.metric(), codes.scale, codes.mean.get());
        debug_assert_eq!(query.stride(), codes.stride);
        Some(Self {
            query,
            codes: codes.codes.get(),
            addends: codes.addends.as_ref().map(Section::get),
            records: index.records(),
            count,
        })
    }

    /// The same distances for a scan, which is faster if the codes lie next to each other.
    pub(super) fn in_order(self) -> Self {
        Self {
            records: None,
            ..self
        }
    }
}

impl NodeDistance for CodeDistances<'_> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        self.count.update(|count| count + 1);
        let stride = self.query.stride();
        if let Some(records) = self.records {
            let (codes, addend) = records.codes(node, stride);
            return self.query.distance(codes, addend);
        }
        let at = node as usize * stride;
        let addend = self.addends.map_or(0.0, |a| a[node as usize]);
        self.query.distance(&self.codes[at..at + stride], addend)
    }

    #[inline(always)]
    fn prefetch(&self, node: u32) {
        let stride = self.query.stride();
        if let Some(records) = self.records {
            return prefetch(records.head(node, stride));
        }
        let at = node as usize * stride;
        prefetch(&self.codes[at..at + stride]);
        if let Some(addends) = self.addends {
            prefetch(&addends[node as usize..=node as usize]);
        }
    }

    fn deviation(&self, distance: f32) -> f32 {
        self.query.deviation(distance)
    }
}

pub(super) struct ExactDistances<'a> {
    pub(super) order: &'a [u32],
    /// The distance to a data row.
    pub(super) exact: &'a dyn Fn(usize) -> f32,
    /// Called with each data row that will be compared soon, so that its vector can be prefetched.
    pub(super) read_ahead: Option<&'a dyn Fn(u32)>,
}

impl NodeDistance for ExactDistances<'_> {
    #[inline(always)]
    fn distance(&self, node: u32) -> f32 {
        (self.exact)(self.order[node as usize] as usize)
    }

    #[inline(always)]
    fn prefetch(&self, node: u32) {
        if let Some(read_ahead) = self.read_ahead {
            read_ahead(self.order[node as usize]);
        }
    }
}
