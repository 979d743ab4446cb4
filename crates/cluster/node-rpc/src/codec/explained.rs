//! Wire conversions for the per-segment work statistics of an explained search.

use std::time::Duration;

use holdfast_proto::internal::node as pb;
use holdfast_segment::{FilterMethod, FilterStep, Method, SearchWork};
use holdfast_types::{Failure, SegmentId};

use super::{Malformed, WireMessage, present};

impl WireMessage for SearchWork {
    type Wire = pb::SearchWork;

    fn into_wire(self) -> Result<pb::SearchWork, Failure> {
        Ok(pb::SearchWork {
            segment: self.segment.0,
            is_growing: self.is_growing,
            method: self.method.name().to_owned(),
            variant: self.method.variant().unwrap_or_default().to_owned(),
            rows: self.rows,
            passed: self.passed,
            distances: self.distances,
            nanoseconds: u64::try_from(self.time.as_nanos()).unwrap_or(u64::MAX),
        })
    }

    fn from_wire(wire: pb::SearchWork) -> Result<Self, Malformed> {
        let method = Method::named(&wire.method, &wire.variant);
        Ok(Self {
            segment: SegmentId(wire.segment),
            is_growing: wire.is_growing,
            method: present("method", method)?,
            rows: wire.rows,
            passed: wire.passed,
            distances: wire.distances,
            time: Duration::from_nanos(wire.nanoseconds),
        })
    }
}

impl WireMessage for FilterStep {
    type Wire = pb::FilterStep;

    fn into_wire(self) -> Result<pb::FilterStep, Failure> {
        Ok(pb::FilterStep {
            segment: self.segment.0,
            is_growing: self.is_growing,
            method: self.method.name().to_owned(),
            condition: self.condition,
        })
    }

    fn from_wire(wire: pb::FilterStep) -> Result<Self, Malformed> {
        let method = FilterMethod::ALL
            .into_iter()
            .find(|m| m.name() == wire.method);
        Ok(Self {
            segment: SegmentId(wire.segment),
            is_growing: wire.is_growing,
            method: present("method", method)?,
            condition: wire.condition,
        })
    }
}
