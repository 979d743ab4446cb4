//! Wire conversions for clock readings.

use holdfast_proto::internal::node as pb;
use holdfast_runtime::steady_clock::{Reading, Step};
use holdfast_types::Failure;

use super::{Malformed, WireMessage};

/// The request for a [`Reading`].
pub(crate) struct ReadClock {
    /// The process that a probe expects to answer.
    pub(crate) incarnation: Option<u64>,
}

impl WireMessage for ReadClock {
    type Wire = pb::ClockRequest;

    fn into_wire(self) -> Result<pb::ClockRequest, Failure> {
        Ok(pb::ClockRequest {
            incarnation: self.incarnation,
        })
    }

    fn from_wire(pb::ClockRequest { incarnation }: pb::ClockRequest) -> Result<Self, Malformed> {
        Ok(Self { incarnation })
    }
}

impl WireMessage for Reading {
    type Wire = pb::ClockReading;

    fn into_wire(self) -> Result<pb::ClockReading, Failure> {
        let Self {
            unix_ms,
            machine_ms,
            jumped_ms_ago,
            kept_ms,
            steps,
        } = self;
        let step = |Step { to_ms, by_ms }| pb::ClockStep { to_ms, by_ms };
        Ok(pb::ClockReading {
            unix_ms,
            machine_ms,
            jumped_ms_ago,
            kept_ms,
            steps: steps.into_iter().map(step).collect(),
        })
    }

    fn from_wire(wire: pb::ClockReading) -> Result<Self, Malformed> {
        let pb::ClockReading {
            unix_ms,
            machine_ms,
            jumped_ms_ago,
            kept_ms,
            steps,
        } = wire;
        let step = |pb::ClockStep { to_ms, by_ms }| Step { to_ms, by_ms };
        Ok(Self {
            unix_ms,
            machine_ms,
            jumped_ms_ago,
            kept_ms,
            steps: steps.into_iter().map(step).collect(),
        })
    }
}
