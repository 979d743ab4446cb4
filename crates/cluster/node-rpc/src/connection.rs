//! A connection to a node. It is opened when it is first used, and again after a failure. It knows
//! whether a call was sent.
//!
//! tonic's `Channel` has two drawbacks. Calls to a node that does not answer wait one after the
//! other, each for a connect timeout. And if a call fails, it does not tell whether the call was
//! sent.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_runtime::blocking::run_in_place;
use holdfast_tls::{Connector, Dialer};
use http_body::{Frame, SizeHint};
use hyper::{
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{sync::Mutex, time::Instant};
use tonic::{Status, body::Body};

use crate::{
    failure, large_calls,
    limits::{
        CONNECTION_WINDOW, FRAME_BYTES_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAM_WINDOW,
    },
};

/// Maximum size of response headers, in bytes. It fits a fully percent-encoded failure message and
/// the other headers.
const HEADERS_MAX: u32 = 4 * failure::MESSAGE_BYTES_MAX as u32;

/// A connection to one address.
pub(crate) struct Connection {
    dialer: Dialer,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sender: Option<SendRequest<TrackedBody>>,
    /// Counts connections, so that a broken one is discarded only once.
    number: u64,
    /// Time and cause of the last failed attempt.
    last_failure: Option<(Instant, Arc<str>)>,
}

/// Returns a placeholder origin for HTTP requests. The connection knows the real address.
pub(crate) fn origin() -> http::Uri {
    http::Uri::from_static("http://holdfast")
}

/// A transport error that left a call without an answer.
#[derive(Debug)]
pub(crate) struct ConnectionError(String);

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConnectionError {}

impl Connection {
    pub(crate) fn new(address: Arc<str>, connector: Connector) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self {
            dialer: Dialer::new(connector, address),
            state,
        })
    }

    /// Returns the connection and its sequence number, connecting if needed. Callers that queue
    /// behind a failing attempt share its error. So a call waits for at most two attempts: the one
    /// in progress when it arrived, and one more.
    async fn open(&self) -> Result<(SendRequest<TrackedBody>, u64), ConnectionError> {
        let called_at = Instant::now();
        let mut state = self.state.lock().await;
        if let Some(sender) = state.sender.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok((sender.clone(), state.number));
        }
        state.sender = None;
        if let Some((at, why)) = &state.last_failure
            && *at >= called_at
        {
            return Err(ConnectionError(why.to_string()));
        }
        match connect(&self.dialer).await {
            Ok(sender) => {
                state.sender = Some(sender.clone());
                state.number += 1;
                state.last_failure = None;
                Ok((sender, state.number))
            }
            Err(error) => {
                let why = error.to_string();
                state.last_failure = Some((Instant::now(), why.as_str().into()));
                Err(ConnectionError(why))
            }
        }
    }

    /// Drops connection `number`, so that the next call reconnects. Does nothing if it was already
    /// replaced.
    async fn discard(&self, number: u64) {
        let mut state = self.state.lock().await;
        if state.number == number {
            state.sender = None;
        }
    }

    async fn send(
        &self,
        request: http::Request<TrackedBody>,
    ) -> Result<http::Response<Incoming>, ConnectionError> {
        let (mut sender, number) = self.open().await?;
        let mut error = match sender.try_send_request(request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        // The connection closed before it accepted the request. The node may have restarted, so try
        // again on a new connection.
        let Some(unsent) = error.take_message() else {
            return Err(ConnectionError(error_chain(&error.into_error())));
        };
        self.discard(number).await;
        let (mut sender, _) = self.open().await?;
        let answer = sender.try_send_request(unsent).await;
        answer.map_err(|error| ConnectionError(error_chain(error.error())))
    }
}

async fn connect(
    dialer: &Dialer,
) -> Result<SendRequest<TrackedBody>, Box<dyn std::error::Error + Send + Sync>> {
    let stream = dialer.connect().await?;
    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADERS_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .handshake(TokioIo::new(stream))
        .await?;
    // The task ends when all senders and answers are gone, or when the node stays silent. Its error
    // is ignored here, because each broken call gets it.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

/// The messages of an error and all its causes. In hyper, the outermost one alone is not
/// informative.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// The connection for one call. Knows whether the call was sent.
#[derive(Clone)]
pub(crate) struct CallConnection {
    connection: Arc<Connection>,
    sent: Arc<AtomicBool>,
}

impl CallConnection {
    pub(crate) fn new(connection: &Arc<Connection>) -> Self {
        Self {
            connection: Arc::clone(connection),
            sent: Arc::default(),
        }
    }

    /// Returns a flag that is set once any part of the request has been handed to the connection.
    /// While it is clear, the peer can't have started the call, because that takes the whole
    /// message.
    pub(crate) fn sent(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.sent)
    }
}

impl tower::Service<http::Request<Body>> for CallConnection {
    type Response = http::Response<Incoming>;
    type Error = ConnectionError;
    type Future = BoxFuture<'static, Result<http::Response<Incoming>, ConnectionError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { connection, sent } = self.clone();
        let is_large = large_calls::is_marked(&request);
        let request = request.map(|body| TrackedBody {
            body,
            sent,
            is_large,
        });
        Box::pin(async move { connection.send(request).await })
    }
}

/// A request body that records when the connection first reads from it.
struct TrackedBody {
    body: Body,
    sent: Arc<AtomicBool>,
    is_large: bool,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // The message is encoded lazily.
        let is_long = std::mem::take(&mut self.is_large);
        let frame = ready!(run_in_place(is_long, || Pin::new(&mut self.body).poll_frame(context)));
        self.sent.store(true, Ordering::Release);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
