//! Builds an HNSW index.
//!
//! The graph is built over 8-bit codes, with exact integer arithmetic, unless the codes are too coarse to tell neighbours
//! apart.
//!
//! | module         | what it does                                                                            |
//! |----------------|-----------------------------------------------------------------------------------------|
//! | [`sample`]     | decides by a sample of the rows which distances to use                                  |
//! | [`codes`]      | the codes of all rows, and distances between them                                       |
//! | [`kernel`]     | the inner product of two rows' codes                                                    |
//! | [`floats`]     | the same for full vectors                                                               |
//! | [`copies`]     | the rows that are not inserted: copies, zero vectors, and some outliers                 |
//! | [`graph`]      | inserts rows in batches                                                                 |
//! | [`search`]     | finds the links of a new row                                                            |
//! | [`neighbours`] | chooses links among the nearest rows                                                    |
//! | [`level`]      | the link lists of one level                                                             |
//! | [`reuse`]      | links that are known from indexes over some of the rows                                 |
//! | [`memory`]     | how much memory a build needs                                                           |
//! | [`progress`]   | how far a build is                                                                      |
//! | [`reference`]  | builds with the crate `hnsw_rs` instead                                                 |

mod codes;
mod copies;
mod floats;
mod graph;
mod kernel;
mod level;
mod memory;
mod neighbours;
mod progress;
mod reference;
mod reuse;
mod sample;
mod search;

use holdfast_types::{Metric, VectorType};
use serde::{Deserialize, Serialize};

pub(super) use self::codes::RowCodes;
use self::{
    codes::CodeDistances,
    copies::Copies,
    floats::{FloatDistances, RowFloats},
    graph::RowDistances,
    reuse::OldGraphs,
};
pub use self::{memory::build_bytes, progress::BuildProgress, reuse::MergedIndex};
use super::{
    quantizer::Quantizer,
    write::{self, BuiltGraph},
};
use crate::{error::BuildError, rows::FloatRows, search::Cancel, vectors::VectorData};

/// Parameters for building the graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HnswParams {
    /// Maximum links of a node on the upper levels; twice as many at the base. 2..=255.
    pub m: usize,
    /// Beam width of the search for the neighbours of a new node. 1..=65536.
    pub ef_construction: usize,
}

impl HnswParams {
    /// The parameters by which the memory of a graph is estimated before its own are chosen. Only `m`
    /// matters for that.
    pub const TYPICAL: Self = Self {
        m: 16,
        ef_construction: 80,
    };

    /// Clamps an index definition's parameters to the supported ranges. Milvus allows larger values
    /// than a graph can have.
    #[must_use]
    pub fn nearest(m: u32, ef_construction: u32) -> Self {
        Self {
            m: m.clamp(2, 255) as usize,
            ef_construction: ef_construction.clamp(1, 65_536) as usize,
        }
    }

    /// Checks that the parameters are within their ranges.
    ///
    /// # Errors
    /// [`BuildError::Parameter`] names the parameter that is out of range.
    pub fn check(&self) -> Result<(), BuildError> {
        // hnsw_rs stores M in a byte, and exits the process if it is larger.
        if !(2..=255).contains(&self.m) {
            return Err(BuildError::Parameter {
                name: "M",
                value: self.m,
                range: "2..=255",
            });
        }
        if !(1..=65_536).contains(&self.ef_construction) {
            return Err(BuildError::Parameter {
                name: "efConstruction",
                value: self.ef_construction,
                range: "1..=65536",
            });
        }
        Ok(())
    }

    /// Whether a graph can be built over vectors of this type.
    #[must_use]
    pub fn supports(vector: VectorType) -> bool {
        match vector {
            VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Int8 => {
                true
            }
            VectorType::Binary | VectorType::Sparse => false,
        }
    }
}

/// The code that builds graphs. The files have the same format, and searches do not know the difference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GraphBuilder {
    /// This crate's own builder. The same rows give the same graph, on any number of threads.
    #[default]
    Holdfast,
    /// The crate `hnsw_rs`. It takes several times as long and as much memory, and does not use the graphs of merged
    /// segments.
    HnswRs,
}

impl GraphBuilder {
    /// The builder's name in settings and log lines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Holdfast => "holdfast",
            Self::HnswRs => "hnsw_rs",
        }
    }
}

/// Builds the index over dense, non-binary vectors and returns the file's bytes, for
/// [`super::HnswIndex::open`]. As [`HnswBuild::run`], with the default builder.
///
/// # Errors
/// As [`HnswBuild::run`].
pub fn build_hnsw(
    data: &VectorData<'_>,
    rows: Option<&[u32]>,
    metric: Metric,
    params: HnswParams,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    HnswBuild::new(metric, params).run(data, rows, cancel)
}

/// How an index is built.
#[derive(Clone, Debug)]
pub struct HnswBuild<'a> {
    /// How vectors are compared.
    pub metric: Metric,
    /// Parameters of the graph.
    pub params: HnswParams,
    /// The code that builds the graph.
    pub builder: GraphBuilder,
    /// Indexes over some of the rows, such as those of segments that were merged. Their links make the build several
    /// times as fast. Only [`GraphBuilder::Holdfast`] uses them.
    pub merged: &'a [MergedIndex<'a>],
    /// Counts the rows that are in the graph.
    pub progress: BuildProgress,
}

impl HnswBuild<'_> {
    /// Creates a build from scratch with the default builder.
    #[must_use]
    pub fn new(metric: Metric, params: HnswParams) -> Self {
        Self {
            metric,
            params,
            builder: GraphBuilder::default(),
            merged: &[],
            progress: BuildProgress::new(),
        }
    }

    /// Builds the index over dense, non-binary vectors and returns the file's bytes, for
    /// [`super::HnswIndex::open`].
    ///
    /// `rows[i]` is the segment row of data row `i`. Without it, the two are the same. Runs on the
    /// current rayon pool.
    ///
    /// # Errors
    /// [`BuildError::Parameter`]; [`BuildError::Unsupported`] for binary and sparse vectors and for
    /// a metric that does not apply; [`BuildError::Column`] if `rows` has a different length;
    /// [`BuildError::Cancelled`].
    pub fn run(
        &self,
        data: &VectorData<'_>,
        rows: Option<&[u32]>,
        cancel: &Cancel,
    ) -> Result<Vec<u8>, BuildError> {
        let metric = self.metric;
        let params = self.params;
        params.check()?;
        cancel.check()?;
        let unsupported = || BuildError::Unsupported {
            what: format!("HNSW over {} by {metric}", data.data_type()),
        };
        let floats = FloatRows::new(*data, metric)
            .filter(|_| metric.applies_to(data.data_type()))
            .ok_or_else(unsupported)?;
        if rows.is_some_and(|rows| rows.len() != data.len()) {
            return Err(BuildError::Column {
                problem: "the number of row numbers is not that of the vectors".to_owned(),
            });
        }
        if data.len() >= 1 << 31 {
            return Err(BuildError::TooLarge { what: "rows" });
        }
        let by_inner_product =
            metric == Metric::Ip && !sample::euclidean_graph_serves(&floats, cancel)?;
        let old = OldGraphs::new(self.merged, data.len(), rows);
        let quantizer = Quantizer::train(&floats);
        let codes = RowCodes::encode(&floats, &quantizer, cancel)?;
        let write = |built: BuiltGraph, codes, distances: &dyn Fn(u32, u32) -> f32| {
            write::write_index(built, data, rows, metric, params, codes, distances, cancel)
        };
        if sample::codes_preserve_neighbours(&floats, &quantizer, &codes, cancel)? {
            let distances = CodeDistances::new(&codes, by_inner_product);
            let built = self.graph(&distances, &floats, Some(&quantizer), &old, cancel)?;
            let stored = Some((&quantizer, &codes));
            return write(built, stored, &|a, b| distances.distance(a, b));
        }
        drop(codes);
        let values = RowFloats::read(&floats, cancel)?;
        let distances = FloatDistances {
            floats: &values,
            by_inner_product,
        };
        let built = self.graph(&distances, &floats, None, &old, cancel)?;
        write(built, None, &|a, b| distances.distance(a, b))
    }

    fn graph<D: RowDistances>(
        &self,
        distances: &D,
        rows: &FloatRows<'_>,
        quantizer: Option<&Quantizer>,
        old: &OldGraphs<'_>,
        cancel: &Cancel,
    ) -> Result<BuiltGraph, BuildError> {
        let params = self.params;
        let progress = &self.progress;
        match self.builder {
            GraphBuilder::Holdfast => {
                let copies = Copies::find(distances, rows, quantizer, old, cancel)?;
                graph::build_graph(
                    distances,
                    rows.len(),
                    params,
                    old,
                    &copies,
                    progress,
                    cancel,
                )
            }
            GraphBuilder::HnswRs => {
                reference::build_graph(distances, rows.len(), params, progress, cancel)
            }
        }
    }
}

#[cfg(test)]
mod near_duplicate_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_can_be_built_for_the_largest_parameters_of_milvus() {
        let largest = HnswParams::nearest(2_048, i32::MAX.unsigned_abs());
        largest.check().unwrap();
        assert_eq!((largest.m, largest.ef_construction), (255, 65_536));
    }
}
