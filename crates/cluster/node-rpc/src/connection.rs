//! A connection to a node. It is opened when it is first used, and again after a failure. It knows
//! whether a call was sent.
//!
//! tonic's `Channel` has two drawbacks. Calls to a node that does not answer wait one after the
//! other, each for a connect timeout. And if a call fails, it does not tell whether the call was
//! sent. hyper's client passes each call through three more tasks, and writes its headers, its
//! message and its end separately. So the caller hands its whole request to `h2`, which writes once.

use std::{
    fmt,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use h2::{RecvStream, client::SendRequest};
use holdfast_runtime::blocking::run_in_place;
use holdfast_tls::{Connector, Dialer};
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::{sync::Mutex, time::Instant};
use tonic::body::Body;

use crate::{
    failure,
    keepalive::{Keepalive, UnansweredCall},
    large_calls,
    limits::{CALLS_MAX, CONNECTION_WINDOW, FRAME_BYTES_MAX, STREAM_WINDOW},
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
    open: Option<OpenConnection>,
    /// Time and cause of the last failed attempt.
    last_failure: Option<(Instant, Arc<str>)>,
}

#[derive(Clone)]
struct OpenConnection {
    sender: SendRequest<Bytes>,
    keepalive: Arc<Keepalive>,
}

/// Returns a placeholder origin for HTTP requests. The connection knows the real address.
pub(crate) fn origin() -> http::Uri {
    http::Uri::from_static("http://holdfast")
}

/// A transport error that left a call without an answer.
#[derive(Debug)]
pub(crate) struct ConnectionError(String);

impl ConnectionError {
    fn of(error: &impl fmt::Display) -> Self {
        Self(error.to_string())
    }

    /// The error of a call that was sent.
    fn of_call(call: &UnansweredCall, error: &h2::Error) -> Self {
        if call.is_node_silent() {
            Self::of(&"the connection was closed, because a ping timed out")
        } else {
            Self(format!("the connection broke: {error}"))
        }
    }
}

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

    /// Returns a connection that takes calls, connecting if needed. Callers that queue behind a
    /// failing attempt share its error. So a call waits for at most two attempts: the one in progress
    /// when it arrived, and one more.
    async fn open(&self) -> Result<OpenConnection, ConnectionError> {
        let called_at = Instant::now();
        let mut state = self.state.lock().await;
        // A new clone of a sender does not wait. It fails if the connection is closed or closing.
        if let Some(mut open) = state.open.clone()
            && poll_fn(|cx| open.sender.poll_ready(cx)).await.is_ok()
        {
            return Ok(open);
        }
        state.open = None;
        if let Some((at, why)) = &state.last_failure
            && *at >= called_at
        {
            return Err(ConnectionError::of(why));
        }
        match Box::pin(connect(&self.dialer)).await {
            Ok(open) => {
                state.open = Some(open.clone());
                state.last_failure = None;
                Ok(open)
            }
            Err(error) => {
                state.last_failure = Some((Instant::now(), error.0.as_str().into()));
                Err(error)
            }
        }
    }

    /// Makes a call, and sets `sent` before its message can reach the node.
    async fn send(
        &self,
        request: http::Request<Body>,
        sent: &AtomicBool,
    ) -> Result<http::Response<AnswerBody>, ConnectionError> {
        let is_large = large_calls::is_marked(&request);
        let (head, body) = request.into_parts();
        // The message is encoded when its body is read.
        let mut encoding = pin!(body.collect());
        let message = poll_fn(|cx| run_in_place(is_large, || encoding.as_mut().poll(cx))).await;
        let message = message.map_err(|status| ConnectionError::of(&status))?;

        let OpenConnection {
            mut sender,
            keepalive,
        } = self.open().await?;
        let call = keepalive.begin_call();
        let broken = |error| ConnectionError::of_call(&call, &error);
        let head = http::Request::from_parts(head, ());
        let (answer, mut stream) = sender.send_request(head, false).map_err(broken)?;
        sent.store(true, Ordering::Release);
        // If the stream is closed already, the answer says why.
        drop(stream.send_data(message.to_bytes(), true));
        let answer = answer.await.map_err(broken)?;
        call.heard();
        Ok(answer.map(|stream| AnswerBody { stream, call }))
    }
}

async fn connect(dialer: &Dialer) -> Result<OpenConnection, ConnectionError> {
    let stream = dialer
        .connect()
        .await
        .map_err(|error| ConnectionError::of(&error))?;
    let handshake = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_max_send_streams(CALLS_MAX as usize)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADERS_MAX)
        .enable_push(false)
        .handshake(stream);
    let (sender, mut connection) = handshake
        .await
        .map_err(|error| ConnectionError::of(&error))?;
    let pings = connection
        .ping_pong()
        .expect("nothing else has taken the pings");
    let keepalive = Keepalive::new();
    let watched = Arc::clone(&keepalive);
    // The task ends when all senders and answers are gone, or when the node stays silent. Its error
    // is ignored here, because each broken call gets it.
    tokio::spawn(async move {
        tokio::select! {
            // After a pause of this process, the answer to a ping is read before its time is checked.
            biased;
            _ = connection => {}
            () = watched.until_silent(pings) => {}
        }
    });
    Ok(OpenConnection { sender, keepalive })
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
    type Response = http::Response<AnswerBody>;
    type Error = ConnectionError;
    type Future = BoxFuture<'static, Result<http::Response<AnswerBody>, ConnectionError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { connection, sent } = self.clone();
        Box::pin(async move { connection.send(request, &sent).await })
    }
}

/// The body of an answer. Dropping it cancels the call.
pub(crate) struct AnswerBody {
    stream: RecvStream,
    call: UnansweredCall,
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = ConnectionError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ConnectionError>>> {
        let Self { stream, call } = self.get_mut();
        let frame = match ready!(stream.poll_data(context)) {
            Some(data) => Some(data.and_then(|data| {
                call.heard();
                stream.flow_control().release_capacity(data.len())?;
                Ok(Frame::data(data))
            })),
            None => {
                let trailers = ready!(stream.poll_trailers(context)).transpose();
                trailers.map(|it| it.map(Frame::trailers))
            }
        };
        Poll::Ready(frame.map(|it| it.map_err(|error| ConnectionError::of_call(call, &error))))
    }
}
