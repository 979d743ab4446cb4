//! The latest requests that took long, for operators.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use schemars::JsonSchema;
use serde::Serialize;

use holdfast_admission::audit::Names;

use crate::{Proxy, session::Caller};

/// Number of slow requests that are kept.
const KEPT_MAX: usize = 100;
/// Names are cut after this many characters: a request may name any number of collections.
const NAME_CHARS_MAX: usize = 255;

/// A request that took long. It has no values from the request except names.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SlowRequest {
    call: &'static str,
    user: String,
    database: String,
    collection: String,
    /// In Unix milliseconds.
    ended_ms: u64,
    took_ms: u64,
}

/// The latest slow requests, newest first.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<VecDeque<SlowRequest>>);

impl SlowLog {
    fn lock(&self) -> MutexGuard<'_, VecDeque<SlowRequest>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Proxy {
    /// The latest slow requests to this proxy, newest first.
    #[must_use]
    pub fn slow_requests(&self) -> Vec<SlowRequest> {
        self.slow.lock().iter().cloned().collect()
    }
}

/// Lists a request that has ended, if it took long.
pub(crate) fn note(
    proxy: &Proxy,
    call: &'static str,
    caller: &Caller,
    names: &Names,
    took: Duration,
) {
    if took < *proxy.options.slow_request.get() {
        return;
    }
    let cut = |name: &str| name.chars().take(NAME_CHARS_MAX).collect::<String>();
    let request = SlowRequest {
        call,
        user: caller.principal().name().to_owned(),
        database: cut(&names.database),
        collection: cut(&names.collection),
        ended_ms: proxy.clock.unix_ms(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    };
    let mut log = proxy.slow.lock();
    log.truncate(KEPT_MAX - 1);
    log.push_front(request);
}
