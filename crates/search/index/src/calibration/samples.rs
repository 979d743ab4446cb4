//! Generates calibration queries from the rows of an index. Real queries are often harder than
//! rows, so most samples lie between or beside the rows.

use half::{bf16, f16};
use holdfast_types::{Metric, VectorType};

use super::{JUDGED, LIMITS, likeness::OTHER_FAMILIES};
use crate::{
    kernel::dense,
    rows::FloatRows,
    vectors::{QueryVector, VectorData},
};

/// How a sample query is derived from the indexed rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    /// An indexed row, which is excluded from its own results.
    Row,
    /// The mean of five rows, as a recommender's query is.
    Mean,
    /// The mean of twenty rows. It lies near the centre of all rows, where few are and few links lead.
    Centre,
    /// The mean of two rows. A walk that finds one row's neighbourhood sees no sign of the other's.
    Pair,
    /// A row with as much noise as rows differ from their mean, like a query from another model.
    Noisy,
}

impl Family {
    /// The families that are no rows.
    pub(super) const OTHERS: [Self; OTHER_FAMILIES] =
        [Self::Mean, Self::Centre, Self::Pair, Self::Noisy];
}

const FAMILIES: [Family; 9] = {
    use Family::{Centre, Mean, Noisy, Pair, Row};
    [Row, Mean, Row, Pair, Mean, Row, Pair, Noisy, Centre]
};
/// One in this many rounds through [`FAMILIES`] is for the largest limit. It costs most, and varies least.
const ROUNDS_PER_LARGE: usize = 4;

/// A sample query for calibration.
pub(crate) struct Sample {
    pub(super) family: Family,
    pub(crate) query: QueryVector,
    /// The data row that the query was copied from. It does not count as a hit.
    pub(crate) own_row: Option<u32>,
    /// The largest of [`LIMITS`] that this sample is used for.
    pub(crate) limit: usize,
}

/// An endless sequence of queries, which is the same for the same rows.
pub(crate) struct Samples<'a> {
    rows: FloatRows<'a>,
    data_type: VectorType,
    made: usize,
    state: u64,
}

impl<'a> Samples<'a> {
    /// A batch of this many samples contains each query family and limit in the intended
    /// proportion.
    pub(crate) const BATCH: usize = FAMILIES.len() * ROUNDS_PER_LARGE;

    /// Creates the sample generator. Returns `None` if `data` is empty, sparse or binary.
    pub(crate) fn of(data: &VectorData<'a>) -> Option<Self> {
        Some(Self {
            // `L2` avoids normalizing the rows, because integer vectors can't have unit length.
            rows: FloatRows::new(*data, Metric::L2).filter(|_| !data.is_empty())?,
            data_type: data.data_type(),
            made: 0,
            state: 1,
        })
    }

    /// A number below `bound`, from Knuth's linear congruential generator.
    fn below(&mut self, bound: usize) -> usize {
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (((self.state >> 32) * bound as u64) >> 32) as usize
    }

    fn mean_of(&mut self, count: usize) -> Vec<f32> {
        let mut mean = vec![0.0; self.rows.dim()];
        for _ in 0..count {
            let row = self.below(self.rows.len());
            for (sum, x) in mean.iter_mut().zip(self.rows.to_vec(row)) {
                *sum += x / count as f32;
            }
        }
        mean
    }

    fn with_noise(&mut self, row: usize) -> Vec<f32> {
        let mut vector = self.rows.to_vec(row);
        let square = dense::l2_f32(&vector, &self.mean_of(1)).min(f32::MAX);
        let size = (square / (2 * vector.len()) as f32).sqrt();
        for x in &mut vector {
            *x += [size, -size][self.below(2)];
        }
        vector
    }
}

impl Iterator for Samples<'_> {
    type Item = Sample;

    fn next(&mut self) -> Option<Sample> {
        let family = FAMILIES[self.made % FAMILIES.len()];
        let is_large = self.made % Self::BATCH < FAMILIES.len();
        self.made += 1;
        let row = self.below(self.rows.len());
        let (vector, own_row) = match family {
            Family::Row => (self.rows.to_vec(row), Some(row as u32)),
            Family::Mean => (self.mean_of(5), None),
            Family::Centre => (self.mean_of(20), None),
            Family::Pair => (self.mean_of(2), None),
            Family::Noisy => (self.with_noise(row), Some(row as u32)),
        };
        let values = vector.into_iter();
        let query = match self.data_type {
            VectorType::Float => QueryVector::F32(values.collect()),
            VectorType::Float16 => QueryVector::F16(values.map(f16::from_f32).collect()),
            VectorType::BFloat16 => QueryVector::Bf16(values.map(bf16::from_f32).collect()),
            VectorType::Int8 => QueryVector::I8(values.map(|x| x.round() as i8).collect()),
            VectorType::Binary | VectorType::Sparse => return None,
        };
        let limit = if is_large {
            LIMITS[LIMITS.len() - 1]
        } else {
            JUDGED
        };
        Some(Sample {
            family,
            query,
            own_row,
            limit,
        })
    }
}
