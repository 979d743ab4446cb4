//! The bytes of one connection, with or without TLS.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
    sync::oneshot,
};
use tokio_rustls::TlsStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

use crate::opening::Opening;

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    addresses: TcpConnectInfo,
    bytes: Bytes,
    /// Set until the client's first bytes have revealed its HTTP version.
    opening: Option<Opening>,
    on_drop: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
enum Bytes {
    Plain(TcpStream),
    Unix(UnixStream),
    // On the heap, because its state is large.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Connection {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self {
            addresses: stream.connect_info(),
            bytes: Bytes::Plain(stream),
            opening: None,
            on_drop: None,
        }
    }

    pub(crate) fn unix(stream: UnixStream) -> Self {
        Self {
            addresses: TcpConnectInfo {
                local_addr: None,
                remote_addr: None,
            },
            bytes: Bytes::Unix(stream),
            opening: None,
            on_drop: None,
        }
    }

    pub(crate) fn tls(stream: impl Into<TlsStream<TcpStream>>) -> Self {
        let stream = Box::new(stream.into());
        Self {
            addresses: stream.get_ref().0.connect_info(),
            bytes: Bytes::Tls(stream),
            opening: None,
            on_drop: None,
        }
    }

    /// Adds a timeout: the connection is closed if the client does not begin to speak HTTP in time.
    pub(crate) fn of_client(self) -> Self {
        Self {
            opening: Some(Opening::new()),
            ..self
        }
    }

    /// Resolves when this connection is dropped.
    pub(crate) fn dropped(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.on_drop.replace(sender);
        receiver
    }

    /// Whether the connection uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        matches!(self.bytes, Bytes::Tls(_))
    }

    /// The IP address of the other side, if it has one and was still connected when the connection was
    /// opened.
    #[must_use]
    pub fn remote_addr(&self) -> Option<SocketAddr> {
        self.addresses.remote_addr
    }
}

/// tonic's `Request::remote_addr` reads this.
impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.addresses.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = match &mut self.bytes {
            Bytes::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Bytes::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Bytes::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        };
        if let Some(opening) = &mut self.opening {
            if read.is_pending() {
                return opening.poll_timeout(cx).map(Err);
            }
            if opening.is_over(&buffer.filled()[before..]) {
                self.opening = None;
            }
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.bytes {
            Bytes::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Bytes::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Bytes::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.bytes {
            Bytes::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bytes),
            Bytes::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, bytes),
            Bytes::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bytes),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.bytes {
            Bytes::Plain(stream) => stream.is_write_vectored(),
            Bytes::Unix(stream) => stream.is_write_vectored(),
            Bytes::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.bytes {
            Bytes::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Bytes::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Bytes::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.bytes {
            Bytes::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Bytes::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Bytes::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
