//! Faults within one site that seeds have found.

use crate::Scenario;

pub(super) const SCENARIOS: &[Scenario] = &[];
