//! What happens around the handler of every public call: admission, forwarding, metrics and audit.
//!
//! Requests and replies pass through here without their types, so this code is compiled once and
//! not for each call.

use std::{any::Any, panic::AssertUnwindSafe, pin::pin};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use holdfast_access::Privilege;
use holdfast_admission::{
    Needs, Target,
    audit::{self, Class},
};
use holdfast_types::{Code, Failure};
use prost::{DecodeError, Message};
use tonic::{Request, Response, Status, metadata::AsciiMetadataValue};

use crate::{
    Proxy, catch_up, collection_metrics,
    forward::{self, Answered},
    metered, metrics,
    moved_names::Original,
    reply::{self, AnyReply, Pieces},
    session::Caller,
    slow,
};

/// The request of any public call.
pub(crate) trait AnyRequest: Any + Send + Sync {
    /// The request's audit class, and the privilege that it needs.
    fn kind(&self) -> (Class, Option<Privilege>);
    /// The object that the request acts on.
    fn subject(&self) -> Target<'_>;
    /// The names that the audit log records for the request.
    fn names(&self, caller: &Caller) -> audit::Names;
    /// The encoded request, and the function that decodes it.
    fn encoded(&self) -> (Bytes, Decode);
}

pub(crate) type Decode = fn(Bytes) -> Result<Box<dyn AnyRequest>, DecodeError>;

impl<Q: Needs + Message + Default + 'static> AnyRequest for Q {
    fn kind(&self) -> (Class, Option<Privilege>) {
        (Q::CLASS, Q::PRIVILEGE)
    }

    fn subject(&self) -> Target<'_> {
        self.target()
    }

    fn names(&self, caller: &Caller) -> audit::Names {
        audit::Names {
            details: self.details(caller),
            ..self.target().names(caller)
        }
    }

    fn encoded(&self) -> (Bytes, Decode) {
        let decode: Decode = |bytes| Ok(Box::new(Q::decode(bytes)?));
        (self.encode_to_vec().into(), decode)
    }
}

/// Answers a type-erased request, which it downcasts with [`typed`].
pub(crate) type Handler = for<'a> fn(&'a Proxy, &'a Caller, Box<dyn AnyRequest>) -> Replying<'a>;
pub(crate) type Replying<'a> = BoxFuture<'a, Result<AnyReply, Failure>>;

/// Downcasts a request to its concrete type.
pub(crate) fn typed<Q: AnyRequest>(request: Box<dyn AnyRequest>) -> Q {
    let request: Box<dyn Any> = request;
    *request.downcast().expect("a handler gets its own request")
}

/// An encoded answer, or a failure to report inside the response message. A caller who is not
/// admitted gets a gRPC status.
type Outcome = Result<Response<Result<Pieces, Failure>>, Status>;

/// Admits a call and runs it, here or at another site.
pub(crate) fn run<'p>(
    proxy: &'p Proxy,
    name: &'static str,
    request: Request<Box<dyn AnyRequest>>,
    handler: Handler,
) -> BoxFuture<'p, Outcome> {
    Box::pin(async move {
        let refused = metered::refused(&request);
        let bytes = metered::message_bytes(&request);
        let origin = proxy.origin(request.metadata());
        let original = request.extensions().get::<Original>().cloned();
        let admitted = admit(proxy, name, request, refused.is_some());
        let (caller, request, event) = admitted.await?;
        let names = request.subject().names(&caller);
        let counted = collection_metrics::Call::start(proxy, name, &names, bytes);
        let _stopwatch = slow::Stopwatch::start(proxy, name, &caller, names);
        let handler = |request| -> Replying<'_> {
            match &original {
                Some(original) => Box::pin(original.run(proxy, &caller, request, handler)),
                None => handler(proxy, &caller, request),
            }
        };
        let call = async {
            match refused {
                Some(failure) => Err(failure),
                None => forward::run(proxy, name, &caller, origin, request, &handler).await,
            }
        };
        // If `call` were passed by value, this future would hold its state three times.
        let call = pin!(call);
        Ok(record(proxy, name, event, counted, call).await)
    })
}

/// Admits a call: its caller is known and has the privilege that the call needs. Returns the
/// caller, the request, and the event for the audit log.
///
/// Nobody reads the message of a request that was `cut_off` for lack of memory, so only its sender
/// is checked.
pub(crate) async fn admit(
    proxy: &Proxy,
    call: &'static str,
    request: Request<Box<dyn AnyRequest>>,
    cut_off: bool,
) -> Result<(Caller, Box<dyn AnyRequest>, Option<audit::Pending>), Status> {
    let admission = &proxy.admission;
    let caller = admission.caller(call, request.metadata(), request.extensions());
    let caller = caller.await?;
    let request = request.into_inner();
    if !cut_off {
        // Catch up before checking the privilege, which depends on which collection has the name.
        catch_up::before(proxy, call, &*request).await;
    }
    let (class, privilege) = request.kind();
    let target = request.subject();
    let event = admission.event(call, class, &caller, || request.names(&caller));
    if !cut_off
        && let Some(privilege) = privilege
        && !admission.allows(&caller, privilege, &target)
    {
        return Err(admission.deny(call, event, target.denied(&caller, privilege)));
    }
    drop(target);
    Ok((caller, request, event))
}

/// Admits a call that needs no privilege, and fails it.
pub(crate) fn refuse<'p>(
    proxy: &'p Proxy,
    name: &'static str,
    request: Request<()>,
    failure: Failure,
) -> BoxFuture<'p, Outcome> {
    Box::pin(async move {
        proxy
            .admission
            .caller(name, request.metadata(), request.extensions())
            .await?;
        Ok(record(proxy, name, None, None, std::future::ready(Err(failure))).await)
    })
}

/// Runs a call, encodes its answer, and records how it ended.
async fn record(
    proxy: &Proxy,
    rpc: &'static str,
    event: Option<audit::Pending>,
    counted: Option<collection_metrics::Call<'_>>,
    call: impl Future<Output = Result<Answered, Failure>> + Send,
) -> Response<Result<Pieces, Failure>> {
    let timer = proxy.calls.start(rpc, &*proxy.clock);
    // A panic fails its own call only. Without an answer the client would retry the call, and panic
    // again here.
    let done = AssertUnwindSafe(call).catch_unwind().await;
    let result = done.unwrap_or_else(|_| Err(Failure::internal(format!("{rpc} panicked"))));
    let bytes_max = proxy.options.answer_bytes_max;
    let success = match &result {
        Ok(answer) if answer.is_forwarded => metrics::FORWARDED,
        _ => "ok",
    };
    let answer = result.and_then(|answer| {
        let rows = answer.reply.rows;
        let mut response = reply::encode(&proxy.budget, bytes_max, answer.reply)?;
        if let Some(counted) = counted {
            counted.succeeded(rows, reply::message_bytes(&response));
        }
        if let Some(change) = answer.change {
            change.put(response.metadata_mut());
        }
        Ok(response.map(Ok))
    });
    let failure = answer.as_ref().err();
    let outcome = failure.map_or(success, |failure| failure.code.name());
    if let Some(event) = event {
        event.done(outcome);
    }
    timer.done(&*proxy.clock, outcome, failure);
    answer.unwrap_or_else(|why| {
        let is_not_primary = why.code == Code::NotPrimary;
        let mut answer = Response::new(Err(why));
        if is_not_primary {
            let yes = AsciiMetadataValue::from_static("1");
            answer.metadata_mut().insert(forward::NOT_PRIMARY, yes);
        }
        answer
    })
}
