//! Wire conversions for query vectors, metrics and distance bounds.

use std::ops::Bound;

use half::{bf16, f16};
use holdfast_index::QueryVector;
use holdfast_proto::{elements, internal::node as pb};
use holdfast_types::Metric;

use super::{Malformed, present, unknown};

pub(super) fn vector_to_wire(vector: &QueryVector) -> pb::QueryVector {
    use pb::query_vector::Elements;
    let elements = match vector {
        QueryVector::F32(v) => Elements::F32(bytes(v, |x| x.to_le_bytes())),
        QueryVector::F16(v) => Elements::F16(bytes(v, |x| x.to_le_bytes())),
        QueryVector::Bf16(v) => Elements::Bf16(bytes(v, |x| x.to_le_bytes())),
        QueryVector::I8(v) => Elements::I8(bytes(v, |x| x.to_le_bytes())),
        QueryVector::Binary(v) => Elements::Binary(bytes::Bytes::copy_from_slice(v)),
        QueryVector::Sparse(v) => Elements::Sparse(bytes(v, |(index, value)| {
            let [a, b, c, d] = index.to_le_bytes();
            let [e, f, g, h] = value.to_le_bytes();
            [a, b, c, d, e, f, g, h]
        })),
    };
    pb::QueryVector {
        elements: Some(elements),
    }
}

fn bytes<T: Copy, const N: usize>(elements: &[T], encode: impl Fn(T) -> [u8; N]) -> bytes::Bytes {
    let mut out = Vec::with_capacity(elements.len() * N);
    for element in elements {
        out.extend_from_slice(&encode(*element));
    }
    out.into()
}

pub(super) fn vector_from_wire(wire: pb::QueryVector) -> Result<QueryVector, Malformed> {
    use pb::query_vector::Elements;
    let whole = |bytes: &bytes::Bytes, element: usize| match bytes.len() % element {
        0 => Ok(()),
        _ => Err(Malformed::new("queries", "the last element is cut off")),
    };
    let wrong = |problem: String| Malformed::new("queries", problem);
    Ok(match present("queries.elements", wire.elements)? {
        Elements::F32(v) => {
            whole(&v, size_of::<f32>())?;
            QueryVector::F32(elements::f32s(&v).map_err(wrong)?)
        }
        Elements::F16(v) => {
            whole(&v, size_of::<f16>())?;
            QueryVector::F16(elements::f16s(&v).map_err(wrong)?)
        }
        Elements::Bf16(v) => {
            whole(&v, size_of::<bf16>())?;
            QueryVector::Bf16(elements::bf16s(&v).map_err(wrong)?)
        }
        Elements::I8(v) => QueryVector::I8(elements::i8s(&v)),
        Elements::Binary(v) => QueryVector::Binary(v.into()),
        Elements::Sparse(v) => QueryVector::Sparse(elements::sparse(&v).map_err(wrong)?),
    })
}

pub(super) fn bound_to_wire(bound: Bound<f32>) -> Option<pb::Bound> {
    let bound = match bound {
        Bound::Included(distance) => pb::bound::Bound::Included(distance),
        Bound::Excluded(distance) => pb::bound::Bound::Excluded(distance),
        Bound::Unbounded => return None,
    };
    Some(pb::Bound { bound: Some(bound) })
}

pub(super) fn bound_from_wire(
    path: &str,
    wire: Option<pb::Bound>,
) -> Result<Bound<f32>, Malformed> {
    let Some(pb::Bound { bound }) = wire else {
        return Ok(Bound::Unbounded);
    };
    Ok(match present(path, bound)? {
        pb::bound::Bound::Included(distance) => Bound::Included(distance),
        pb::bound::Bound::Excluded(distance) => Bound::Excluded(distance),
    })
}

pub(super) fn metric_to_wire(metric: Metric) -> pb::Metric {
    match metric {
        Metric::L2 => pb::Metric::L2,
        Metric::Ip => pb::Metric::Ip,
        Metric::Cosine => pb::Metric::Cosine,
        Metric::Hamming => pb::Metric::Hamming,
        Metric::Jaccard => pb::Metric::Jaccard,
        Metric::Bm25 => pb::Metric::Bm25,
        Metric::MhJaccard => pb::Metric::MhJaccard,
        Metric::MaxSimCosine => pb::Metric::MaxSimCosine,
        Metric::MaxSimIp => pb::Metric::MaxSimIp,
        Metric::MaxSimL2 => pb::Metric::MaxSimL2,
        Metric::MaxSimHamming => pb::Metric::MaxSimHamming,
        Metric::MaxSimJaccard => pb::Metric::MaxSimJaccard,
    }
}

pub(super) fn metric_from_wire(number: i32) -> Result<Metric, Malformed> {
    Ok(match pb::Metric::try_from(number) {
        Ok(pb::Metric::L2) => Metric::L2,
        Ok(pb::Metric::Ip) => Metric::Ip,
        Ok(pb::Metric::Cosine) => Metric::Cosine,
        Ok(pb::Metric::Hamming) => Metric::Hamming,
        Ok(pb::Metric::Jaccard) => Metric::Jaccard,
        Ok(pb::Metric::Bm25) => Metric::Bm25,
        Ok(pb::Metric::MhJaccard) => Metric::MhJaccard,
        Ok(pb::Metric::MaxSimCosine) => Metric::MaxSimCosine,
        Ok(pb::Metric::MaxSimIp) => Metric::MaxSimIp,
        Ok(pb::Metric::MaxSimL2) => Metric::MaxSimL2,
        Ok(pb::Metric::MaxSimHamming) => Metric::MaxSimHamming,
        Ok(pb::Metric::MaxSimJaccard) => Metric::MaxSimJaccard,
        Ok(pb::Metric::Unset) | Err(_) => return Err(unknown("metric", number)),
    })
}
