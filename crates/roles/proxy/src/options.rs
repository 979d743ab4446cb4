//! Settings of the proxy.

use std::time::Duration;

use holdfast_runtime::Reloadable;
use serde::{Deserialize, Serialize};

/// Settings of the proxy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Maximum size of a message from a client, in bytes.
    pub message_bytes_max: usize,
    /// Maximum size of an answer. A larger one is refused: ask for fewer rows or fields.
    pub answer_bytes_max: usize,
    /// How long a request waits for memory before it is refused.
    #[serde(with = "humantime_serde")]
    pub memory_wait_max: Duration,
    /// How long a read waits for the data that its consistency level requires, if the client sets
    /// no deadline.
    #[serde(with = "humantime_serde")]
    pub read_wait_max: Duration,
    /// How many times a partial upsert is retried when other writes change its rows in between.
    pub write_retries_max: u32,
    /// Whether a gRPC request with a field that this release does not know is refused. Otherwise the field is
    /// counted and logged, and has no effect.
    pub refuse_unknown_fields: bool,
    /// Whether a standby site sends changes on to its primary. Otherwise it refuses them.
    pub forward_writes: bool,
    /// How long a change waits for a primary: during a switchover, or while none can be reached.
    #[serde(with = "humantime_serde")]
    pub forward_wait_max: Duration,
    /// Age at which a client is asked to replace its connection, so that a load balancer can give
    /// it to a new proxy. With 0, never. Calls in progress go on. Clients built on Rust's tonic,
    /// such as commands and other sites, are not asked, because a call of theirs would fail.
    #[serde(with = "humantime_serde")]
    pub connection_age_max: Duration,
    /// A request that takes this long is listed among the slow requests.
    pub slow_request: Reloadable<humantime_serde::Serde<Duration>>,
    /// Maximum number of collections with metrics of their own. The others are counted together.
    pub metrics_collections_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            message_bytes_max: holdfast_types::limits::MAX_MESSAGE_BYTES,
            answer_bytes_max: 256 << 20,
            memory_wait_max: Duration::from_secs(2),
            read_wait_max: Duration::from_secs(30),
            write_retries_max: 20,
            refuse_unknown_fields: false,
            forward_writes: true,
            forward_wait_max: Duration::from_secs(30),
            connection_age_max: Duration::ZERO,
            slow_request: humantime_serde::Serde::from(Duration::from_millis(500)).into(),
            metrics_collections_max: 100,
        }
    }
}
