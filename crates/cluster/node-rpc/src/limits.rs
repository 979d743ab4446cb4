//! Settings that client and server share.

use std::time::Duration;

pub(crate) use holdfast_types::limits::MAX_NODE_MESSAGE_BYTES as MESSAGE_BYTES_MAX;

/// Flow control of HTTP/2: bytes in flight per stream and per connection that the receiver has not
/// read yet.
pub(crate) const STREAM_WINDOW: u32 = 16 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 64 << 20;
/// Maximum size of a frame in bytes. With the minimum of the protocol, 16 KiB, a message of rows
/// would be split into hundreds.
pub(crate) const FRAME_BYTES_MAX: u32 = 1 << 20;
/// A node with unanswered calls is pinged after it has been silent for this long.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// A connection is closed if the reply to a ping takes longer than this.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A caller that is silent for this long is sent a ping. No failover waits for that: it only ends
/// the calls of a lost caller.
pub(crate) const CALLER_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(4);
/// Maximum number of concurrent calls on one connection. Many of them only wait: for a timestamp, a
/// flush, an index build.
pub(crate) const CALLS_MAX: u32 = 10_000;
