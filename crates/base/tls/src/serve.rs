//! Serves HTTP on a listener or a connection, so that the server is compiled once for all routers.

use std::pin::Pin;

use futures::{StreamExt, stream};
use tonic::transport::{Error, server::Router};

use crate::{Connection, Listener};

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Listener {
    /// Answers requests until `stop` resolves and those in progress have ended.
    #[must_use]
    pub fn serve(self, router: Router, stop: BoxFuture<()>) -> BoxFuture<Result<(), Error>> {
        Box::pin(router.serve_with_incoming_shutdown(self.boxed(), stop))
    }
}

impl Connection {
    /// Like [`Listener::serve`]. It also ends when the connection is closed.
    #[must_use]
    pub fn serve(mut self, router: Router, stop: BoxFuture<()>) -> BoxFuture<Result<(), Error>> {
        // The server stops when there are no more connections.
        let rest = stream::pending().take_until(self.dropped());
        let connections = stream::iter([std::io::Result::Ok(self)]).chain(rest);
        Box::pin(router.serve_with_incoming_shutdown(connections.boxed(), stop))
    }
}
