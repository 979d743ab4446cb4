//! Hands the calls of the Milvus service to the proxy, without the allocations of the router.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use holdfast_proxy::PublicServer;
use tonic::{
    body::Body,
    codegen::{Service, http},
    service::Routes,
};

/// All services of the public port.
#[derive(Clone)]
pub(crate) struct Shortcut {
    pub(crate) milvus: PublicServer,
    pub(crate) others: Routes,
}

impl Service<http::Request<Body>> for Shortcut {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    /// Always ready, because the proxy and the router are.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match PublicServer::call_of(request.uri().path()) {
            Some(_) => self.milvus.call(request),
            None => Box::pin(self.others.call(request)),
        }
    }
}
