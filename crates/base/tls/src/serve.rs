//! Serves HTTP on a listener. All ports go through here, so that the server is compiled once.

use std::pin::Pin;

use tonic::transport::{Error, server::Router};

use crate::Listener;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Listener {
    /// Answers requests until `stop` resolves and those in progress have ended.
    #[must_use]
    pub fn serve(self, router: Router, stop: BoxFuture<()>) -> BoxFuture<Result<(), Error>> {
        Box::pin(router.serve_with_incoming_shutdown(self, stop))
    }
}
