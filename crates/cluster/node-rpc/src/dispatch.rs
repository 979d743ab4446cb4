//! A gRPC service for the trait of any role: passes each request on to the method of its call.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt, future::BoxFuture};
use holdfast_node_api::calls::{Call, Calls, Handle, Service, Visit};
use holdfast_proto::{
    codec::decode_bounded,
    unary::{AnyCodec, Outgoing},
};
use tonic::{
    Request, Status,
    body::Body,
    codegen::Bytes,
    server::{Grpc, NamedService},
};

use crate::{
    codec::WireMessage,
    limits::MESSAGE_BYTES_MAX,
    services::{Begin, Gate, Work},
};

/// Decodes a request.
type Handler<S> = fn(Arc<S>, Bytes) -> Result<Begin, Status>;

/// The handlers of a service, by the names of its calls.
pub(crate) struct Handlers<S: ?Sized>(HashMap<&'static str, Handler<S>>);

impl<C: Call, S: Handle<C> + ?Sized + 'static> Visit<C> for Handlers<S>
where
    C::Request: WireMessage<Wire = C::WireRequest>,
    C::Answer: WireMessage<Wire = C::WireAnswer>,
{
    fn visit(&mut self) {
        self.0.insert(C::NAME, |service, bytes| {
            let message: C::WireRequest = decode_bounded(bytes)?;
            Ok(Box::new(move || {
                let question = C::Request::from_wire(message)?;
                let only = question.only_collection();
                let explanation = question.explanation();
                let answer = async move {
                    let answer = S::handle(&service, question).await?;
                    Ok(Outgoing::new(answer.into_answer(explanation.as_ref())?))
                };
                Ok(Work {
                    only,
                    answer: answer.boxed(),
                })
            }))
        });
    }
}

/// Dispatches calls to a service after they pass the `Gate`.
pub(crate) struct Dispatcher<S: ?Sized> {
    service: Arc<S>,
    gate: Arc<Gate>,
    handlers: Arc<Handlers<S>>,
}

impl<S: Calls<Handlers<S>> + ?Sized> Dispatcher<S> {
    pub(crate) fn new(service: Arc<S>, gate: Arc<Gate>) -> Self {
        let mut handlers = Handlers(HashMap::new());
        S::visit_all(&mut handlers);
        Self {
            service,
            gate,
            handlers: Arc::new(handlers),
        }
    }
}

impl<S: ?Sized> Clone for Dispatcher<S> {
    fn clone(&self) -> Self {
        Self {
            service: Arc::clone(&self.service),
            gate: Arc::clone(&self.gate),
            handlers: Arc::clone(&self.handlers),
        }
    }
}

impl<S: Service + ?Sized> NamedService for Dispatcher<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: ?Sized + Send + Sync + 'static> tower::Service<http::Request<Body>> for Dispatcher<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let name = request.uri().path().rsplit('/').next().unwrap_or_default();
        let Some(&handler) = self.handlers.0.get(name) else {
            let unknown = Status::unimplemented(format!("its release has no call {name}"));
            return std::future::ready(Ok(unknown.into_http())).boxed();
        };
        let service = Arc::clone(&self.service);
        let gate = Arc::clone(&self.gate);
        let method = tower::service_fn(move |request: Request<Bytes>| {
            let (metadata, _, bytes) = request.into_parts();
            let begin = handler(Arc::clone(&service), bytes);
            let gate = Arc::clone(&gate);
            async move { gate.answer(&metadata, begin?).await }.boxed()
        });
        let mut grpc = Grpc::new(AnyCodec::default())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        async move { Ok(grpc.unary(method, request).await) }.boxed()
    }
}
