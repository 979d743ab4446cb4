//! Fault injection for requests.

use std::{future::pending, time::Duration};

use http::header;
use tokio::time::sleep;

use crate::{
    MockS3, api,
    request::{Operation, Refusal, Request, Response},
};

const INTERNAL_ERROR: Refusal = Refusal(500, "InternalError");

/// The faults to inject. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Faults {
    /// Every request is answered with 503.
    pub unavailable: bool,
    /// The number of upcoming requests that are answered with 503.
    pub unavailable_for: usize,
    /// No request is answered.
    pub silent: bool,
    /// Every request is refused with this HTTP status and error code.
    pub refusal: Option<(u16, &'static str)>,
    /// The conditions of requests are ignored, as some servers do.
    pub ignores_conditions: bool,
    /// The share of requests that have no effect and are answered with 500.
    pub errors: f64,
    /// The share of writes that take effect and are answered with 500.
    pub lost_replies: f64,
    /// The share of puts that are late.
    pub late_puts: f64,
    /// The delay of late puts. They take effect even if their client has given up by then.
    pub late_by: Duration,
    /// How long gets, heads and listings wait.
    pub read_delay: Duration,
    /// How long puts and deletes wait.
    pub write_delay: Duration,
}

fn happens(share: f64) -> bool {
    share > 0.0 && rand::random_bool(share)
}

pub(crate) async fn answer(bucket: MockS3, mut request: Request) -> Result<Response, Refusal> {
    let operation = request.operation();
    let is_write = !request.method.is_safe();
    let faults = {
        let mut state = bucket.state.lock();
        *state.requests.entry(operation).or_default() += 1;
        let faults = state.faults;
        state.faults.unavailable_for = faults.unavailable_for.saturating_sub(1);
        faults
    };
    if faults.silent {
        return pending().await;
    }
    if let Some((status, code)) = faults.refusal {
        return Err(Refusal(status, code));
    }
    if faults.unavailable || faults.unavailable_for > 0 {
        return Err(Refusal(503, "SlowDown"));
    }
    if happens(faults.errors) {
        return Err(INTERNAL_ERROR);
    }
    if faults.ignores_conditions {
        request.headers.remove(header::IF_MATCH);
        request.headers.remove(header::IF_NONE_MATCH);
    }
    let mut delay = if is_write {
        faults.write_delay
    } else {
        faults.read_delay
    };
    if matches!(operation, Operation::Put | Operation::Multipart) && happens(faults.late_puts) {
        delay += faults.late_by;
    }
    let answer = if delay.is_zero() {
        api::answer(&bucket, &request)
    } else {
        // The request runs in its own task, so that it outlives a client that gives up.
        let delayed = tokio::spawn(async move {
            sleep(delay).await;
            api::answer(&bucket, &request)
        });
        delayed.await.unwrap_or(Err(INTERNAL_ERROR))
    };
    if is_write && happens(faults.lost_replies) {
        return Err(INTERNAL_ERROR);
    }
    answer
}
