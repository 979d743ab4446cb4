//! Restarts a read or a write if its collection name turns out to have moved to another collection.
//!
//! A proxy of a cluster or of a standby site may hear late of a rename, a moved alias or a restore in
//! place. Each answer of a channel's owner brings the proxy's catalog up to date, and an owner refuses
//! a write with an outdated name before it stores anything.
//!
//! On any server, a collection may be replaced while it is read. The read then goes to its successor.

use bytes::Bytes;
use holdfast_admission::{Caller, Target, audit::Class};
use holdfast_types::{Code, Failure};

use crate::{
    Proxy,
    call::{AnyRequest, Handler},
    reply::AnyReply,
    resolve,
    route::DecodeRequest,
    write::send::is_refusal,
};

/// The calls that return rows. They are restarted even if the proxy's catalog never lags.
const READS: [&str; 3] = ["Search", "HybridSearch", "Query"];
/// The other calls that reach rows by the name of their collection.
const OTHER_CALLS: [&str; 8] = [
    "HasNamespace",
    "DescribeNamespace",
    "GetNamespaceStats",
    "ListNamespaces",
    "Insert",
    "Upsert",
    "Delete",
    "DropNamespace",
];
/// How often a call is run before it fails.
const ATTEMPTS_MAX: usize = 8;

/// A request as it arrived, from which each further attempt decodes its own copy.
#[derive(Clone)]
pub(crate) struct Original {
    bytes: Bytes,
    decode: DecodeRequest,
}

impl Original {
    /// Keeps a request's bytes for retries. Returns `None` if the call is never restarted.
    pub(crate) fn keep(
        proxy: &Proxy,
        call: &str,
        bytes: &Bytes,
        decode: DecodeRequest,
    ) -> Option<Self> {
        let may_lag = || proxy.is_in_cluster() || proxy.snapshot().topology().is_some();
        let is_restarted = READS.contains(&call) || (OTHER_CALLS.contains(&call) && may_lag());
        is_restarted.then(|| Self {
            bytes: bytes.clone(),
            decode,
        })
    }

    /// Runs the request, and repeats it on the new collection if the name has moved and nothing was
    /// stored.
    pub(crate) async fn run(
        &self,
        proxy: &Proxy,
        caller: &Caller,
        mut request: Box<dyn AnyRequest>,
        handler: Handler,
    ) -> Result<AnyReply, Failure> {
        let Target::Collection { database, name, .. } = request.subject() else {
            return Err(Failure::internal("a read or a write names no collection"));
        };
        let database = database.to_owned();
        let name = name.to_owned();
        let holder = || resolve::id(proxy, caller, (&database, &name));
        let (class, privilege) = request.kind();
        let is_read = matches!(class, Class::Read);
        for _ in 0..ATTEMPTS_MAX {
            let before = holder();
            let answer = handler(proxy, caller, request).await;
            let refusal = answer.as_ref().err().filter(|failure| is_refusal(failure));
            if holder() == before {
                // The owner knows of a change that has not reached this proxy.
                if !is_read
                    && before.is_some()
                    && refusal.is_some_and(|it| it.code == Code::CollectionNotFound)
                {
                    break;
                }
                return answer;
            }
            if !is_read && refusal.is_none() {
                return answer;
            }
            request = (self.decode)(self.bytes.clone())
                .map_err(|status| Failure::internal(status.message()))?;
            // The call was admitted for the collection that had the name then.
            if privilege
                .is_some_and(|needed| !proxy.admission.allows(caller, needed, &request.subject()))
            {
                break;
            }
        }
        Err(Failure::new(
            Code::Unavailable,
            format!(
                "the name {name} has left its collection, and nothing was done: send the request again"
            ),
        ))
    }
}
