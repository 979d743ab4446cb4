//! A port that accepts connections, with or without TLS, or a Unix socket.
//!
//! Handshakes run concurrently, so that a slow client holds up nobody. Their number and duration
//! are limited. While the limit is reached, further clients wait in the listen backlog.

mod plain_text;

use std::{
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt, Stream};
use metrics::counter;
use rustls::ServerConfig;
use tokio::{
    net::{TcpListener, TcpStream, UnixListener},
    task::JoinSet,
    time::{Sleep, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    certificates::Certificates,
    connection::Connection,
    options::{Mode, PeerMode},
};

/// Time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent handshakes per port.
const HANDSHAKES_MAX: usize = 512;
/// Pause after the system refused a connection, usually because this process has too many files
/// open.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);
/// The first byte of every TLS connection: a record with a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Which connections a port accepts. The default is all, without TLS.
#[derive(Clone, Debug, Default)]
pub struct Acceptor(Option<Arc<TlsPort>>);

#[derive(Debug)]
struct TlsPort {
    certificates: Arc<Certificates>,
    /// Whether clients must present a certificate if the settings name CAs for them.
    checks_clients: bool,
    /// Whether connections without TLS are accepted too.
    plain_text: bool,
}

impl Acceptor {
    /// Creates the acceptor of the public port.
    #[must_use]
    pub fn public(certificates: Option<Arc<Certificates>>, mode: Mode) -> Self {
        Self::new(certificates, true, mode == Mode::Allow)
    }

    /// Creates the acceptor of the HTTP port. It requests no client certificates, because health
    /// probes have none.
    #[must_use]
    pub fn http(certificates: Option<Arc<Certificates>>, mode: Mode) -> Self {
        Self::new(certificates, false, mode == Mode::Allow)
    }

    /// Creates the acceptor of the port for calls between processes.
    #[must_use]
    pub fn peers(certificates: Option<Arc<Certificates>>, mode: PeerMode) -> Self {
        Self::new(certificates, true, mode != PeerMode::Require)
    }

    fn new(
        certificates: Option<Arc<Certificates>>,
        checks_clients: bool,
        plain_text: bool,
    ) -> Self {
        Self(certificates.map(|certificates| {
            Arc::new(TlsPort {
                certificates,
                checks_clients,
                plain_text,
            })
        }))
    }
}

impl TlsPort {
    fn config(&self) -> Arc<ServerConfig> {
        if self.checks_clients {
            self.certificates.server()
        } else {
            self.certificates.server_for_anybody()
        }
    }

    /// The connection, if its handshake completes in time.
    async fn accept(self: Arc<Self>, stream: TcpStream) -> Option<Connection> {
        let from = stream.peer_addr().ok();
        let failure = match timeout(HANDSHAKE_TIMEOUT, self.handshake(stream)).await {
            Ok(Ok(connection)) => return connection,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it took too long".to_owned(),
        };
        counter!("holdfast_tls_handshake_failures_total").increment(1);
        tracing::debug!(?from, failure, "a TLS handshake failed");
        None
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<Option<Connection>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            // A probe that only checks whether the port is open.
            return Ok(None);
        }
        match (first[0] == TLS_HANDSHAKE, self.plain_text) {
            (true, _) => {
                let accepted = TlsAcceptor::from(self.config()).accept(stream).await?;
                Ok(Some(Connection::tls(accepted)))
            }
            (false, true) => Ok(Some(Connection::plain(stream))),
            (false, false) => {
                plain_text::refuse(stream).await?;
                Err(io::Error::other("the client does not use TLS"))
            }
        }
    }
}

/// A port that accepts connections. As a stream it never ends.
pub struct Listener {
    socket: Socket,
    handshakes: JoinSet<Option<Connection>>,
    pause: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener, Acceptor),
    Unix(UnixListener),
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener")
            .field("socket", &self.socket)
            .finish_non_exhaustive()
    }
}

impl Listener {
    /// Accepts the connections of a port.
    #[must_use]
    pub fn new(tcp: TcpListener, acceptor: Acceptor) -> Self {
        Self::of(Socket::Tcp(tcp, acceptor))
    }

    /// Accepts the connections of a Unix socket, without TLS.
    #[must_use]
    pub fn unix(socket: UnixListener) -> Self {
        Self::of(Socket::Unix(socket))
    }

    fn of(socket: Socket) -> Self {
        Self {
            socket,
            handshakes: JoinSet::new(),
            pause: None,
        }
    }

    /// The next connection. Cancel safe.
    pub async fn accept(&mut self) -> Connection {
        std::future::poll_fn(|cx| self.poll_accept(cx)).await
    }

    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Connection> {
        loop {
            while let Poll::Ready(Some(ended)) = self.handshakes.poll_join_next(cx) {
                if let Ok(Some(connection)) = ended {
                    return Poll::Ready(connection.of_client());
                }
            }
            if self.handshakes.len() >= HANDSHAKES_MAX {
                return Poll::Pending;
            }
            if let Some(pause) = &mut self.pause {
                ready!(pause.poll_unpin(cx));
                self.pause = None;
            }
            match ready!(self.poll_socket(cx)) {
                Ok(Some(connection)) => return Poll::Ready(connection.of_client()),
                Ok(None) => {}
                Err(error) => self.note_refusal(&error),
            }
        }
    }

    /// Polls for the next connection. Returns `None` if the connection needs a TLS handshake, which
    /// this starts.
    fn poll_socket(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Connection>>> {
        let connection = match &self.socket {
            Socket::Unix(socket) => Some(Connection::unix(ready!(socket.poll_accept(cx))?.0)),
            Socket::Tcp(tcp, acceptor) => {
                let (stream, _) = ready!(tcp.poll_accept(cx))?;
                // Fails only for a connection that has ended, which its first use shows too.
                drop(stream.set_nodelay(true));
                match &acceptor.0 {
                    None => Some(Connection::plain(stream)),
                    Some(port) => {
                        self.handshakes.spawn(Arc::clone(port).accept(stream));
                        None
                    }
                }
            }
        };
        Poll::Ready(Ok(connection))
    }

    /// Handles an accept error. Ignores connections that closed before they were accepted, and
    /// pauses the port after any other error.
    fn note_refusal(&mut self, error: &io::Error) {
        use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
        if !matches!(
            error.kind(),
            ConnectionAborted | ConnectionRefused | ConnectionReset
        ) {
            tracing::error!(%error, "no connection can be accepted");
            self.pause = Some(Box::pin(sleep(REFUSED_PAUSE)));
        }
    }
}

impl Stream for Listener {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_accept(cx).map(|connection| Some(Ok(connection)))
    }
}
