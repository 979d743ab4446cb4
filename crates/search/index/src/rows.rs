//! Reads rows of any dense type as f32, normalised for cosine.

use std::ops::Range;

use half::slice::HalfFloatSliceExt;
use holdfast_types::Metric;

use crate::{
    kernel::floats,
    reused::{Reused, reused},
    vectors::{QueryVector, VectorData},
};

/// Dense, non-binary vectors that are read as f32.
#[derive(Clone, Copy)]
pub(crate) struct FloatRows<'a> {
    data: VectorData<'a>,
    metric: Metric,
}

impl<'a> FloatRows<'a> {
    /// Wraps `data` for reading as f32. `None` for binary and sparse vectors.
    pub(crate) fn new(data: VectorData<'a>, metric: Metric) -> Option<Self> {
        match data {
            VectorData::Binary { .. } | VectorData::Sparse(_) => None,
            VectorData::F32 { .. }
            | VectorData::F16 { .. }
            | VectorData::Bf16 { .. }
            | VectorData::I8 { .. } => Some(Self { data, metric }),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.data.len()
    }

    pub(crate) fn dim(&self) -> usize {
        self.data.dim()
    }

    pub(crate) fn metric(&self) -> Metric {
        self.metric
    }

    /// Reads row `i` into `out`. For cosine it is scaled to unit length, unless it is the zero
    /// vector.
    pub(crate) fn read(&self, i: usize, out: &mut [f32]) {
        self.widen(i, out);
        if self.metric == Metric::Cosine {
            normalise(out);
        }
    }

    /// Like [`Self::read`]. Returns whether all stored elements are finite.
    pub(crate) fn read_finite(&self, i: usize, out: &mut [f32]) -> bool {
        self.widen(i, out);
        let finite = floats::largest(out).is_finite();
        if self.metric == Metric::Cosine {
            normalise(out);
        }
        finite
    }

    fn widen(&self, i: usize, out: &mut [f32]) {
        let at = i * self.dim()..(i + 1) * self.dim();
        match self.data {
            VectorData::F32 { data, .. } => out.copy_from_slice(&data[at]),
            VectorData::F16 { data, .. } => fill(out, data[at].iter().map(|x| x.to_f32())),
            VectorData::Bf16 { data, .. } => fill(out, data[at].iter().map(|x| x.to_f32())),
            VectorData::I8 { data, .. } => fill(out, data[at].iter().map(|&x| f32::from(x))),
            VectorData::Binary { .. } | VectorData::Sparse(_) => {
                unreachable!("new refuses these types")
            }
        }
    }

    pub(crate) fn to_vec(self, i: usize) -> Vec<f32> {
        let mut out = vec![0.0; self.dim()];
        self.read(i, &mut out);
        out
    }
}

/// The elements of some rows as f32. Those of other types are converted into `wide`.
pub(crate) fn as_f32<'a>(
    data: &VectorData<'a>,
    rows: Range<usize>,
    wide: &'a mut Vec<f32>,
) -> &'a [f32] {
    let elements = rows.start * data.dim()..rows.end * data.dim();
    wide.resize(elements.len(), 0.0);
    match *data {
        VectorData::F32 { data, .. } => return &data[elements],
        VectorData::F16 { data, .. } => data[elements].convert_to_f32_slice(wide),
        VectorData::Bf16 { data, .. } => data[elements].convert_to_f32_slice(wide),
        VectorData::I8 { data, .. } => {
            for (wide, x) in wide.iter_mut().zip(&data[elements]) {
                *wide = f32::from(*x);
            }
        }
        VectorData::Binary { .. } | VectorData::Sparse(_) => {
            panic!("the caller did not check the query")
        }
    }
    wide
}

fn fill(out: &mut [f32], values: impl Iterator<Item = f32>) {
    for (o, v) in out.iter_mut().zip(values) {
        *o = v;
    }
}

/// Scales a vector to unit length. The zero vector, and a vector with an element that is not
/// finite, become zero.
pub(crate) fn normalise(v: &mut [f32]) {
    let norm = floats::square(v).sqrt();
    if norm > 0.0 && norm.is_finite() {
        let inverse = 1.0 / norm;
        for x in v {
            *x = (f64::from(*x) * inverse) as f32;
        }
    } else {
        v.fill(0.0);
    }
}

/// A dense, non-binary query as f32, scaled to unit length for cosine.
pub(crate) fn float_query(query: &QueryVector, metric: Metric) -> Reused<Vec<f32>> {
    let mut wide = reused!(Vec<f32>);
    match query {
        QueryVector::F32(v) => wide.extend_from_slice(v),
        QueryVector::F16(v) => wide.extend(v.iter().map(|x| x.to_f32())),
        QueryVector::Bf16(v) => wide.extend(v.iter().map(|x| x.to_f32())),
        QueryVector::I8(v) => wide.extend(v.iter().map(|&x| f32::from(x))),
        QueryVector::Binary(_) | QueryVector::Sparse(_) => {}
    }
    if metric == Metric::Cosine {
        normalise(&mut wide);
    }
    wide
}
