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

/// Times a request until it is dropped, so one whose client gave up is recorded too.
pub(crate) struct Stopwatch<'a> {
    proxy: &'a Proxy,
    call: &'static str,
    caller: &'a Caller,
    names: Names,
    started: Duration,
}

impl<'a> Stopwatch<'a> {
    pub(crate) fn start(
        proxy: &'a Proxy,
        call: &'static str,
        caller: &'a Caller,
        names: Names,
    ) -> Self {
        Self {
            proxy,
            call,
            caller,
            names,
            started: proxy.clock.monotonic(),
        }
    }
}

impl Drop for Stopwatch<'_> {
    fn drop(&mut self) {
        let took = self.proxy.clock.monotonic().saturating_sub(self.started);
        if took < *self.proxy.options.slow_request.get() {
            return;
        }
        let cut = |name: &str| name.chars().take(NAME_CHARS_MAX).collect::<String>();
        let request = SlowRequest {
            call: self.call,
            user: self.caller.principal().name().to_owned(),
            database: cut(&self.names.database),
            collection: cut(&self.names.collection),
            ended_ms: self.proxy.clock.unix_ms(),
            took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        };
        let mut log = self.proxy.slow.lock();
        log.truncate(KEPT_MAX - 1);
        log.push_front(request);
    }
}
