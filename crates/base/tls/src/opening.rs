//! The first bytes of an accepted connection.
//!
//! A server finds out from them whether the client speaks HTTP/1 or HTTP/2, and has time limits for
//! what follows. Without a limit for the first bytes, a client that never sends them would keep its
//! connection forever.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Sleep, sleep};

/// The HTTP/2 connection preface.
const HTTP2: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Time limit for the first bytes. The server has the same for the head of an HTTP/1 request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection whose version of HTTP is not known yet.
#[derive(Debug)]
pub(crate) struct Opening {
    /// The rest of the [`HTTP2`] preface that has not arrived yet.
    expected: &'static [u8],
    deadline: Pin<Box<Sleep>>,
}

impl Opening {
    pub(crate) fn new() -> Self {
        Self {
            expected: HTTP2,
            deadline: Box::pin(sleep(TIMEOUT)),
        }
    }

    /// Records bytes that have arrived. Returns whether they reveal the version.
    pub(crate) fn is_over(&mut self, received: &[u8]) -> bool {
        match self.expected.strip_prefix(received) {
            Some(expected) => {
                self.expected = expected;
                expected.is_empty()
            }
            None => true,
        }
    }

    /// Fails when the time is up.
    pub(crate) fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let is_up = self.deadline.as_mut().poll(cx);
        is_up.map(|()| io::Error::new(io::ErrorKind::TimedOut, "the client sends no request"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_version_is_known_as_early_as_a_server_knows_it() {
        #[track_caller]
        fn check(pieces: &[&[u8]], expect: &[bool]) {
            let mut opening = Opening::new();
            let seen: Vec<bool> = pieces.iter().map(|piece| opening.is_over(piece)).collect();
            assert_eq!(seen, expect, "{pieces:?}");
        }
        check(&[b"G"], &[true]);
        check(&[b"P", b"OST"], &[false, true]);
        check(&[b"PRI * HTTP/2.0\r\n\r\n", b"SM\r\n\r\n"], &[false, true]);
        check(&[HTTP2], &[true]);
        check(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n and more"], &[true]);
        check(&[b"", b"PRI"], &[false, false]);
    }
}
