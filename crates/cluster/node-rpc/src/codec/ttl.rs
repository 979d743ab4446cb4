//! Wire conversions for time-to-live cutoffs. A message has one field for each kind of time to
//! live.

use holdfast_proto::internal::node as pb;
use holdfast_types::{FieldId, Timestamp, TtlCutoff};

pub(super) fn written(cutoff: Option<TtlCutoff>) -> Option<u64> {
    Some(cutoff?.written?.0)
}

pub(super) fn field(cutoff: Option<TtlCutoff>) -> Option<pb::ExpiredBy> {
    let (FieldId(field), time) = cutoff?.field?;
    Some(pb::ExpiredBy { field, time })
}

pub(super) fn from_wire(written: Option<u64>, field: Option<pb::ExpiredBy>) -> Option<TtlCutoff> {
    let field = field.map(|pb::ExpiredBy { field, time }| (FieldId(field), time));
    TtlCutoff::new(written.map(Timestamp), field)
}
