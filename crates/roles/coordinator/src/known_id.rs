//! Ties a change to the id of a collection or database, in case its name has passed to another.

use holdfast_node_api::{changes, coordinator::ChangeKnownRequest};
use holdfast_types::{Code, Failure};

use crate::CoordinatorService;

tokio::task_local! {
    /// The id that the name in the running call must stand for.
    static KNOWN: i64;
}

/// Fails with `not_found` if a name resolved to another id than the running call expects. Always
/// succeeds if the call expects no id.
pub(crate) fn check(id: i64, not_found: Code) -> Result<(), Failure> {
    if KNOWN.try_with(|known| *known == id).unwrap_or(true) {
        return Ok(());
    }
    Err(Failure::new(
        not_found,
        "what has this name may have taken it after the call began, and was left as it is",
    ))
}

impl CoordinatorService {
    pub(crate) async fn change_known(&self, request: &ChangeKnownRequest) -> Result<(), Failure> {
        let Some(change) = &request.change else {
            return Err(Failure::invalid("the request names nothing to change"));
        };
        KNOWN
            .scope(request.id, changes::by_name(self, change))
            .await
    }
}
