//! Writes whose name goes to another collection while they run.
//!
//! A write that began before the move counts as before it. But a proxy of a cluster may hear of a
//! move late, even from the answer to a later write. So it needs proof: the metadata store had the
//! name in its place after the call began. It asks only when it is warned of a move.

use std::{sync::Arc, time::Duration};

use holdfast_admission::Needs;
use holdfast_meta::CollectionMeta;
use holdfast_types::{Code, CollectionId, Failure};
use tokio::time::timeout;

use crate::{Proxy, resolve, session::Caller};

/// How long a write waits for the metadata store before it goes on without proof.
const STORE_WAIT: Duration = Duration::from_secs(1);

/// Runs a write on the collection that it names.
///
/// # Errors
/// Also `OutcomeUnknown` if that collection may have lost the name before the call.
pub(super) async fn write_by_name<Q: Needs, A, F: Future<Output = Result<A, Failure>>>(
    proxy: &Proxy,
    caller: &Caller,
    request: Q,
    (database, name): (String, String),
    write: impl FnOnce(Arc<CollectionMeta>, Q) -> F,
) -> Result<A, Failure> {
    let mut meta = resolve::collection(proxy, caller, &database, &name)?;
    if proxy.replicas.is_none() {
        return Box::pin(write(meta, request)).await;
    }
    let mut is_proven = false;
    while proxy.catalog.has_warning(meta.id) {
        let is_current = catch_up(proxy, meta.id).await;
        let asked = meta.id;
        meta = resolve::collection(proxy, caller, &database, &name)?;
        if meta.id == asked {
            is_proven = is_current;
            break;
        }
        if !resolve::is_still_allowed(proxy, caller, &request) {
            let problem = "the name went to another collection before the write: send it again";
            return Err(Failure::new(Code::Unavailable, problem));
        }
    }
    let id = meta.id;
    let has_name = || resolve::id(proxy, caller, (&*database, &*name)) == Some(id);
    let mut writing = Box::pin(write(meta, request));
    let proving = async {
        proxy.catalog.wait_for_warning(id).await;
        catch_up(proxy, id).await && has_name()
    };
    let answer = tokio::select! {
        biased;
        answer = &mut writing => answer?,
        true = proving, if !is_proven => return writing.await,
    };
    if is_proven || has_name() {
        return Ok(answer);
    }
    Err(Failure::new(
        Code::OutcomeUnknown,
        format!(
            "the write went to a collection that has lost the name {name}: send it again if another one has that name"
        ),
    ))
}

/// Brings a collection and its names up to date in the catalog. Returns whether that succeeded.
async fn catch_up(proxy: &Proxy, id: CollectionId) -> bool {
    let latest = Box::pin(timeout(STORE_WAIT, proxy.catalog.latest(id)));
    matches!(latest.await, Ok(Ok(Some(_))))
}
