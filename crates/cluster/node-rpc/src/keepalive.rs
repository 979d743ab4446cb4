//! Notices that the node at the other end of a connection has gone silent.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

use crate::limits::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};

/// The signs of life on one connection.
pub(crate) struct Keepalive {
    heard_at: Mutex<Instant>,
    unanswered_calls: AtomicUsize,
    call_begun: Notify,
    is_silent: AtomicBool,
}

impl Keepalive {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            heard_at: Mutex::new(Instant::now()),
            unanswered_calls: AtomicUsize::new(0),
            call_begun: Notify::new(),
            is_silent: AtomicBool::new(false),
        })
    }

    /// Counts a call as unanswered until the result is dropped.
    pub(crate) fn begin_call(self: Arc<Self>) -> UnansweredCall {
        if self.unanswered_calls.fetch_add(1, Ordering::SeqCst) == 0 {
            self.call_begun.notify_one();
        }
        UnansweredCall(self)
    }

    /// Pings a node that is quiet while calls wait for it. Returns when a ping fails.
    pub(crate) async fn until_silent(&self, mut pings: PingPong) {
        loop {
            let due = *self.heard_at.lock() + KEEPALIVE_INTERVAL;
            if Instant::now() < due {
                sleep_until(due).await;
            } else if self.unanswered_calls.load(Ordering::SeqCst) == 0 {
                self.call_begun.notified().await;
            } else {
                match timeout(KEEPALIVE_TIMEOUT, pings.ping(Ping::opaque())).await {
                    Ok(Ok(_)) => self.heard(),
                    Ok(Err(_)) => return,
                    Err(_) => return self.is_silent.store(true, Ordering::SeqCst),
                }
            }
        }
    }

    fn heard(&self) {
        *self.heard_at.lock() = Instant::now();
    }
}

/// A call whose answer is not complete.
pub(crate) struct UnansweredCall(Arc<Keepalive>);

impl UnansweredCall {
    /// Notes that a part of the answer has arrived.
    pub(crate) fn heard(&self) {
        self.0.heard();
    }

    /// Whether the connection was closed because the node did not answer a ping.
    pub(crate) fn is_node_silent(&self) -> bool {
        self.0.is_silent.load(Ordering::SeqCst)
    }
}

impl Drop for UnansweredCall {
    fn drop(&mut self) {
        self.0.unanswered_calls.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_given_up_only_if_a_call_waits_and_pings_go_unanswered() {
        const LONG: Duration = Duration::from_secs(60);
        let (near, far) = tokio::io::duplex(1 << 16);
        let (_sender, mut client) = h2::client::handshake(near).await.unwrap();
        let mut server = h2::server::handshake(far).await.unwrap();
        let keepalive = Keepalive::new();
        let mut silence = pin!(keepalive.until_silent(client.ping_pong().unwrap()));
        tokio::spawn(client);

        // The server answers pings only while it is polled.
        assert!(timeout(LONG, &mut silence).await.is_err());
        let call = Arc::clone(&keepalive).begin_call();
        tokio::select! {
            _ = server.accept() => panic!("the server has stopped"),
            given_up = timeout(LONG, &mut silence) => assert!(given_up.is_err()),
        }
        let limit = 2 * KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT;
        timeout(limit, silence).await.unwrap();
        assert!(call.is_node_silent());
    }
}
