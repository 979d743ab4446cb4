//! Reads whose name goes to another collection while they run.

use std::sync::Arc;

use holdfast_admission::Needs;
use holdfast_meta::CollectionMeta;
use holdfast_types::{Code, Failure};

use crate::{Proxy, past, resolve, session::Caller};

/// How often a read is run before it fails.
const TRIES: usize = 3;

/// Runs [`past::read`], and again if its name has moved meanwhile. The read waits for the definitions that its
/// nodes or the primary site have, which may bring an earlier restore in place or change of an alias.
pub(super) async fn read_again<Q: Clone + Needs, A, F: Future<Output = Result<A, Failure>>>(
    proxy: &Proxy,
    caller: &Caller,
    request: Q,
    names: fn(&Q) -> (&str, &str, u64),
    run: impl Fn(Q, Arc<CollectionMeta>, u64) -> F + Copy,
) -> Result<A, Failure> {
    let read = move |request: Q| past::read(proxy, caller, request, names, run);
    if proxy.replicas.is_none() && !is_standby(proxy) {
        return Box::pin(read(request)).await;
    }
    let (database, name, _) = names(&request);
    for _ in 0..TRIES {
        let before = resolve::id(proxy, caller, (database, name));
        let reading = Box::pin(read(request.clone()));
        let answer = reading.await;
        if resolve::id(proxy, caller, (database, name)) == before {
            return answer;
        }
        if !resolve::is_still_allowed(proxy, caller, &request) {
            break;
        }
    }
    let problem = "the name went to another collection during the read: send it again";
    Err(Failure::new(Code::Unavailable, problem))
}

fn is_standby(proxy: &Proxy) -> bool {
    let snapshot = proxy.snapshot();
    snapshot
        .topology()
        .is_some_and(|it| it.groups.iter().any(|group| !it.is_home(group)))
}
