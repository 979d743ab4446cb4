//! Reads whose name goes to another collection while they run.

use holdfast_admission::Needs;
use holdfast_types::{Code, CollectionId, Failure};

use crate::{Proxy, resolve, session::Caller};

/// Runs a read. A standby site runs it once more if its name has moved meanwhile: a Strong read waits
/// for the primary's definitions, which may bring a restore in place or a changed alias.
pub(super) async fn read_again<Q: Clone + Needs, A, F: Future<Output = Result<A, Failure>>>(
    proxy: &Proxy,
    caller: &Caller,
    mut request: Q,
    names: fn(&Q) -> (&str, &str),
    read: impl Fn(Q) -> F,
) -> Result<A, Failure> {
    let mut first =
        is_standby(proxy).then(|| (id_of(proxy, caller, names(&request)), request.clone()));
    loop {
        let answer = Box::pin(read(request)).await;
        let Some((before, again)) = first.take() else {
            return answer;
        };
        let now = id_of(proxy, caller, names(&again));
        if now.is_none() || now == before {
            return answer;
        }
        // The call was admitted for the collection that had the name then.
        if Q::PRIVILEGE
            .is_some_and(|needed| !proxy.admission.allows(caller, needed, &again.target()))
        {
            let problem = "the name went to another collection during the read: send it again";
            return Err(Failure::new(Code::Unavailable, problem));
        }
        request = again;
    }
}

fn is_standby(proxy: &Proxy) -> bool {
    let snapshot = proxy.snapshot();
    snapshot
        .topology()
        .is_some_and(|it| it.groups.iter().any(|group| !it.is_home(group)))
}

fn id_of(proxy: &Proxy, caller: &Caller, (database, name): (&str, &str)) -> Option<CollectionId> {
    let found = resolve::collection(proxy, caller, database, name);
    found.ok().map(|meta| meta.id)
}
