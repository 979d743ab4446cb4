//! Calls whose message is slow to encode and decode.
//!
//! A filter with a million terms takes a node a second. If its async thread did nothing else for that
//! long, other calls would wait, and pings would go unanswered. So the caller marks such a call, and
//! both sides let another thread take over meanwhile.

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use holdfast_runtime::blocking::run_in_place;
use tonic::{metadata::MetadataMap, server::NamedService};
use tower::Service;

const LARGE_KEY: &str = "holdfast-large";

pub(crate) fn mark(metadata: &mut MetadataMap) {
    metadata.insert(LARGE_KEY, 1_u32.into());
}

pub(crate) fn is_marked<B>(request: &http::Request<B>) -> bool {
    request.headers().contains_key(LARGE_KEY)
}

/// Wraps a service so that calls marked as large do not block other calls.
#[derive(Clone)]
pub(crate) struct LargeCalls<S>(pub(crate) S);

impl<S: NamedService> NamedService for LargeCalls<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for LargeCalls<S>
where
    S: Service<http::Request<B>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let is_large = is_marked(&request);
        let call = self.0.call(request);
        Box::pin(async move {
            let mut call = pin!(call);
            poll_fn(|cx| run_in_place(is_large, || call.as_mut().poll(cx))).await
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_marked_call_computes() {
        let mut service = LargeCalls(tower::service_fn(|_: http::Request<()>| async {
            let (sender, other_task) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            other_task.recv_timeout(Duration::from_secs(60))
        }));
        let mut metadata = MetadataMap::new();
        mark(&mut metadata);
        let mut request = http::Request::new(());
        *request.headers_mut() = metadata.into_headers();
        assert_eq!(tokio::spawn(service.call(request)).await.unwrap(), Ok(()));
    }
}
