//! Hands the calls of the Milvus service to the proxy, without the allocations of the router.

use std::sync::Arc;

use holdfast_proxy::PublicServer;
use holdfast_tls::Handler;
use tonic::{codegen::Service, service::Routes};

/// All services of the public port. The proxy and the router are always ready, so neither is polled
/// for that.
pub(crate) fn handler(milvus: PublicServer, others: Routes) -> Handler {
    Arc::new(
        move |request| match PublicServer::call_of(request.uri().path()) {
            Some(_) => milvus.answer(request),
            None => Box::pin(others.clone().call(request)),
        },
    )
}
