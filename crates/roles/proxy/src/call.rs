//! A public call, as its row in [`crate::grpc`] declares it.
//!
//! Requests and replies lose their types here, so that the driver is compiled once and not for each
//! call.

mod kind;

use std::{any::Any, future::ready, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use holdfast_access::Privilege;
use holdfast_admission::{Target, audit::Details};
use holdfast_meta::CollectionMeta;
use holdfast_proto::{codec, milvus::milvus, status};
use holdfast_types::{Code, Failure};
use prost::Message;
use tonic::Status;

pub(crate) use self::kind::{Awaited, Counted, Kind, Site};
use crate::{
    Proxy,
    answer::CanFail,
    reply::{AnyReply, Pieces, Reply},
    session::Caller,
};

/// The declaration of a call of the Milvus service, such as `Search`.
pub(crate) struct Call {
    /// The name in the protocol, in metrics and in the audit log.
    pub(crate) name: &'static str,
    /// The call's index in [`crate::grpc::CALLS`].
    pub(crate) position: usize,
    pub(crate) kind: Kind,
    /// What the caller needs on the request's target. `None` if every user may make the call.
    pub(crate) privilege: Option<Privilege>,
    pub(crate) decode: fn(Bytes) -> Result<Request, Status>,
    pub(crate) handler: Handler,
    /// See [`Report`].
    pub(crate) report: fn(&Failure) -> Result<Pieces, Status>,
}

/// The function that answers a call.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Plain(for<'a> fn(&'a Proxy, &'a Caller, Request) -> Replying<'a>),
    Read(ReadHandler),
    Write(WriteHandler),
}

/// Reads rows of this collection, as of this timestamp of the past unless that is 0.
pub(crate) type ReadHandler =
    for<'a> fn(&'a Proxy, &'a Caller, Request, Arc<CollectionMeta>, u64) -> Replying<'a>;
/// Changes rows of this collection.
pub(crate) type WriteHandler =
    for<'a> fn(&'a Proxy, &'a Caller, Request, Arc<CollectionMeta>) -> Replying<'a>;

pub(crate) type Request = Box<dyn AnyRequest>;
pub(crate) type Replying<'a> = BoxFuture<'a, Result<AnyReply, Failure>>;

/// The request of any public call.
pub(crate) trait AnyRequest: Any + Send + Sync {
    /// The object that the request acts on, and on which its privilege is needed.
    fn target(&self) -> Target<'_>;

    /// What the audit log records beside the target.
    fn details(&self, _: &Caller) -> Details {
        Details::new()
    }

    /// The timestamp of the past at which a search or a query reads; 0 for none.
    fn travel_timestamp(&self) -> u64 {
        0
    }
}

/// The request of a call that is not built.
pub(crate) struct Unread;

impl AnyRequest for Unread {
    fn target(&self) -> Target<'_> {
        Target::Nothing
    }
}

/// Decodes a request, and hides its type.
pub(crate) fn decode<Q: AnyRequest + Message + Default>(bytes: Bytes) -> Result<Request, Status> {
    Ok(Box::new(codec::decode::<Q>(bytes)?))
}

/// Gives a request its type back.
pub(crate) fn typed<Q: AnyRequest>(request: Request) -> Q {
    let request: Box<dyn Any> = request;
    *request.downcast().expect("a handler gets its own request")
}

/// Hides the type of a handler's answer.
pub(crate) fn erased<'a, A: Message + 'static>(
    answering: impl Future<Output = Result<impl Into<Reply<A>> + 'static, Failure>> + Send + 'a,
) -> Replying<'a> {
    Box::pin(answering.map(|answer| Ok(answer?.into().erase())))
}

/// How a call tells its client of a failure. Milvus's clients look for it inside an answer with the
/// gRPC status OK, so only an answer that has no field for it fails with a status.
pub(crate) trait Report {
    fn report(failure: &Failure) -> Result<Pieces, Status> {
        Err(status::tonic_status(failure))
    }
}

impl<A: CanFail + Message> Report for A {
    fn report(failure: &Failure) -> Result<Pieces, Status> {
        Ok(Pieces::of(&A::failed(status::from_failure(failure))))
    }
}

impl Report for milvus::GetReplicateInfoResponse {}
impl Report for milvus::ReplicateResponse {}

/// The handler of a call that is not built.
pub(crate) fn refuse_unbuilt(name: &str) -> Replying<'static> {
    Box::pin(ready(Err(unbuilt(name))))
}

/// The failure of a call that is not built.
pub(crate) fn unbuilt(name: &str) -> Failure {
    Failure::new(
        Code::Unsupported,
        format!(
            "{name} is not built in this version of Holdfast; docs/reference/compatibility.md lists what is"
        ),
    )
}
