//! Recovery, regions and administration.

use crate::{Context, Done, Operation, Scenario};

pub(crate) const OPERATIONS: &[&[Operation]] = &[];

pub(crate) const SCENARIOS: &[Scenario] = &[];

/// Calls that no operation makes, each with the reason.
pub(crate) const EXCUSED: &[(&str, &str)] = &[];

/// What these operations remember during a run.
#[derive(Default)]
pub(crate) struct State {}

/// Runs when the sites are ready, before the first collection is created.
pub(crate) async fn start(_cx: &Context) -> Done {
    Ok(())
}

/// Runs when all steps have ended: does what an operator must do for all sites to work again.
pub(crate) async fn settle(_cx: &Context) -> Done {
    Ok(())
}

/// Runs after the last check of the rows.
pub(crate) async fn check(_cx: &Context) -> Done {
    Ok(())
}
