//! Takes every public call from its HTTP request to its response.
//!
//! The driver signs the caller in, reads the request, resolves its collection, checks the privilege,
//! and runs the handler. Its one loop starts a call over only if nothing was changed: after the
//! primary was replaced, or when another collection has to answer.
//!
//! | module       | what it knows                                                  |
//! |--------------|----------------------------------------------------------------|
//! | `collection` | the collection of a read or a write, whose name may move       |
//! | `record`     | times a call, and tells metrics and logs how it ended          |

mod collection;
mod record;

use std::{future::poll_fn, panic::AssertUnwindSafe, pin::pin};

use bytes::Bytes;
use futures::FutureExt;
use holdfast_admission::audit::Names;
use holdfast_proto::status;
use holdfast_runtime::blocking::{SHORT_MESSAGE_BYTES_MAX, run_in_place};
use holdfast_types::{Code, Failure, limits::MAX_NAME_LENGTH};
use http::{HeaderMap, HeaderValue, Response};
use tonic::{Status, body::Body};

use self::{collection::NamedCollection, record::Record};
use crate::{
    Proxy, PublicServer,
    call::{self, AnyRequest, Call, Handler, Kind, Request},
    catch_up,
    forward::{self, Answered, Forwarding, Next},
    grpc,
    metered::{Received, RequestReader},
    reply::{self, AnyReply},
    session::Caller,
};

/// Answers a request of the public service.
///
/// # Errors
/// The request is malformed, or its caller is not admitted. Other failures are in the response.
pub(crate) async fn serve(
    proxy: &Proxy,
    reader: &RequestReader,
    request: http::Request<Body>,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let requested = PublicServer::call_of(head.uri.path());
    let call = requested.and_then(grpc::find);
    // Metrics and the audit log never contain a name that a client made up.
    let name = call.map_or("unknown", |call| call.name);
    let kind = call.map_or(Kind::Unbuilt, |call| call.kind);

    let admission = &proxy.admission;
    let signed_in = admission.caller(name, &head.headers, &head.extensions);
    let mut caller = signed_in.await?;
    let received = reader.receive_for(kind, &head, body).await?;
    let call = call.ok_or_else(|| unknown(requested))?;
    // The client decides how long the reading takes, and may have lost its privileges meanwhile.
    admission.renew(name, &mut caller, &head.headers, &head.extensions)?;

    let driver = Driver {
        proxy,
        call,
        caller: &caller,
        headers: &head.headers,
    };
    let mut is_large = received.message_bytes() > SHORT_MESSAGE_BYTES_MAX;
    let mut running = pin!(driver.run(received));
    // The first poll decodes the message.
    poll_fn(|cx| run_in_place(std::mem::take(&mut is_large), || running.as_mut().poll(cx))).await
}

/// Refuses a call that the protocol does not have.
fn unknown(name: Option<&str>) -> Status {
    let name = name.unwrap_or("this call");
    let name = &name[..name.floor_char_boundary(MAX_NAME_LENGTH)];
    status::tonic_status(&call::unbuilt(name))
}

/// A call whose caller has signed in.
#[derive(Clone, Copy)]
pub(crate) struct Driver<'a> {
    pub(crate) proxy: &'a Proxy,
    pub(crate) call: &'a Call,
    pub(crate) caller: &'a Caller,
    pub(crate) headers: &'a HeaderMap,
}

/// What came of one run of a handler, unless it has failed.
enum Attempt {
    Answered(AnyReply),
    /// Nothing was changed, and another collection has to answer.
    StartOver,
}

impl<'a> Driver<'a> {
    async fn run(self, mut received: Received) -> Result<Response<Body>, Status> {
        let message = received.take_message()?;
        let request = (self.call.decode)(message.clone())?;
        let was_read = received.refusal.is_none();
        if was_read {
            // This comes before the privilege, which depends on which collection has the name.
            catch_up::before(self.proxy, self.call.kind, &*request).await;
        }
        let collection = NamedCollection::of(self, &*request);
        let mut record = self.admit(&*request, collection.as_ref(), was_read)?;
        if let Some(meta) = collection.as_ref().and_then(NamedCollection::found) {
            record.attribute_to(meta, message.len());
        }
        let answered = match received.refusal.take() {
            Some(refusal) => Err(refusal),
            None => {
                let answering = pin!(self.answer(request, message, collection));
                // A panic fails its own call only. Without an answer the client would retry the call,
                // and panic again here.
                let caught = AssertUnwindSafe(answering).catch_unwind().await;
                let panicked = |_| Err(Failure::internal(format!("{} panicked", self.call.name)));
                caught.unwrap_or_else(panicked)
            }
        };
        answered
            .and_then(|answered| self.respond(answered, &mut record))
            .or_else(|failure| self.report(&failure, &mut record))
    }

    /// Checks the caller's privilege, and begins the record of the call. A request that was not read
    /// names nothing to check, and will fail.
    fn admit(
        self,
        request: &dyn AnyRequest,
        collection: Option<&NamedCollection<'_>>,
        was_read: bool,
    ) -> Result<Record<'a>, Status> {
        let Self { call, caller, .. } = self;
        let admission = &self.proxy.admission;
        let target = request.target();
        let names = target.names(caller);
        let event = call.kind.class().and_then(|class| {
            admission.event(call.name, class, caller, || Names {
                details: request.details(caller),
                ..names.clone()
            })
        });
        if was_read && let Some(privilege) = call.privilege {
            let is_allowed = match collection {
                Some(collection) => collection.allows(privilege),
                None => admission.allows(caller, privilege, &target),
            };
            if !is_allowed {
                return Err(admission.deny(call.name, event, target.denied(caller, privilege)));
            }
        }
        Ok(Record::start(self, names, event))
    }

    /// Runs the call until it has an answer, here or from another site.
    async fn answer(
        self,
        mut request: Request,
        message: Bytes,
        mut collection: Option<NamedCollection<'a>>,
    ) -> Result<Answered, Failure> {
        let Self { proxy, caller, .. } = self;
        let mut forwarding = Forwarding::of(self, &*request, &message);
        // Each further attempt decodes its own request. Without one, the bytes would only take memory.
        let may_repeat =
            forwarding.is_some() || collection.as_ref().is_some_and(|it| it.may_start_over());
        let message = may_repeat.then_some(message);
        loop {
            let _running = match &mut forwarding {
                None => None,
                Some(forwarding) => match Box::pin(forwarding.next()).await? {
                    Next::RunHere(running) => Some(running),
                    Next::Answered(answered) => return Ok(answered),
                },
            };
            let limiter = &proxy.admission.limiter;
            limiter.admit_definition(caller, self.call.kind.ddl(), &request.target())?;
            let database = match collection.as_ref().and_then(NamedCollection::found) {
                Some(meta) => Some(meta.database),
                None => request.target().database(&proxy.snapshot(), caller),
            };
            let attempt = pin!(self.attempt(request, collection.as_mut()));
            let attempt = proxy.pool.serve(database.map(|id| id.0), attempt).await;
            match (attempt, &mut forwarding) {
                (Ok(Attempt::Answered(reply)), None) => return Ok(Answered::here(reply)),
                (Ok(Attempt::Answered(reply)), Some(forwarding)) => {
                    return Ok(Box::pin(forwarding.answered_here(reply)).await);
                }
                (Ok(Attempt::StartOver), _) => {}
                (Err(failure), Some(forwarding)) if failure.code == Code::NotPrimary => {
                    forwarding.refused_here(failure);
                }
                (Err(failure), _) => return Err(failure),
            }
            let message = message
                .clone()
                .expect("a call that starts over has said so");
            request = (self.call.decode)(message)
                .map_err(|status| Failure::internal(status.message()))?;
        }
    }

    /// Runs the handler once.
    async fn attempt(
        self,
        request: Request,
        collection: Option<&mut NamedCollection<'a>>,
    ) -> Result<Attempt, Failure> {
        match (self.call.handler, collection) {
            (Handler::Plain(handler), _) => {
                let answer = handler(self.proxy, self.caller, request).await;
                answer.map(Attempt::Answered)
            }
            (Handler::Read(handler), Some(collection)) => collection.read(handler, request).await,
            (Handler::Write(handler), Some(collection)) => collection.write(handler, request).await,
            (_, None) => Err(Failure::internal("a read or a write names no collection")),
        }
    }

    /// Encodes an answer, unless it is too large.
    fn respond(
        self,
        answered: Answered,
        record: &mut Record<'_>,
    ) -> Result<Response<Body>, Failure> {
        let rows = answered.reply.rows;
        let bytes_max = self.proxy.options.answer_bytes_max;
        let pieces = reply::encode(&self.proxy.budget, bytes_max, answered.reply)?;
        record.answered(rows, pieces.message_bytes(), answered.is_forwarded);
        let mut response = pieces.into_response();
        if let Some(change) = answered.change {
            change.put(response.headers_mut());
        }
        Ok(response)
    }

    /// Encodes a failure.
    fn report(self, failure: &Failure, record: &mut Record<'_>) -> Result<Response<Body>, Status> {
        record.failed(failure);
        let mut response = (self.call.report)(failure)?.into_response();
        if failure.code == Code::NotPrimary {
            let yes = HeaderValue::from_static("1");
            response.headers_mut().insert(forward::NOT_PRIMARY, yes);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests;
