//! Scripts for the faults of recovery and regions that seeds have found.

use crate::Scenario;

pub(crate) const SCENARIOS: &[Scenario] = &[];
