//! Failures of requests that never reach their call. They are sent as gRPC statuses, and clients
//! retry a call for minutes on most of those. So each failure here gets a status that clients treat
//! as final.

use std::time::Duration;

use http::HeaderMap;
use tonic::{Code, Status, body::Body};

/// How long before a client's deadline a call fails here. At the deadline the gRPC library would
/// fail it, with a status on which clients retry the call.
const DEADLINE_MARGIN: Duration = Duration::from_millis(2);
/// Digits that the protocol allows in a timeout.
const DIGITS_MAX: usize = 8;

/// Refuses a message that is larger than the maximum, with the text that Milvus uses.
pub(crate) fn too_large(bytes: u64, bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "received message larger than max ({bytes} vs. {bytes_max}): send fewer rows at a time, or raise proxy.message_bytes_max"
    ))
}

/// Fails a call that was not answered before its client's deadline.
pub(crate) fn deadline_exceeded() -> http::Response<Body> {
    Status::deadline_exceeded("the request was not answered before the client's deadline")
        .into_http()
}

/// How long the client waits for its answer, if the request says so.
pub(crate) fn client_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if number.len() > DIGITS_MAX {
        return None;
    }
    let number: u64 = number.parse().ok()?;
    let time = match unit {
        "H" => Duration::from_secs(number * 3_600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    };
    Some(time.saturating_sub(DEADLINE_MARGIN))
}

/// Turns the failure of a request that can't be read into a final one, because retrying does not change
/// it. Calls report their failures within their answers, so a status is always about the request itself.
pub(crate) fn make_final(status: Status) -> Status {
    let code = match status.code() {
        Code::OutOfRange => Code::ResourceExhausted,
        Code::Internal => Code::InvalidArgument,
        _ => return status,
    };
    Status::new(code, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_read_in_every_unit() {
        #[track_caller]
        fn check(text: &str, expect: Option<Duration>) {
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static("grpc-timeout"),
                text.parse().unwrap(),
            )]);
            assert_eq!(client_timeout(&headers), expect, "{text}");
        }
        let less = |time: Duration| Some(time - DEADLINE_MARGIN);
        check("2H", less(Duration::from_secs(7_200)));
        check("3M", less(Duration::from_secs(180)));
        check("10S", less(Duration::from_secs(10)));
        check("99999999m", less(Duration::from_millis(99_999_999)));
        check("5000u", less(Duration::from_millis(5)));
        check("7n", Some(Duration::ZERO));
        for odd in ["", "S", "10", "-1S", "1.5S", "100000000S", "10s"] {
            check(odd, None);
        }
        assert_eq!(client_timeout(&HeaderMap::new()), None);
    }

    #[test]
    fn clients_repeat_no_call_that_the_library_refuses() {
        // pymilvus and the SDKs for Java and Node retry a call on every status except these.
        let final_codes = [
            Code::DeadlineExceeded,
            Code::PermissionDenied,
            Code::Unauthenticated,
            Code::InvalidArgument,
            Code::AlreadyExists,
            Code::ResourceExhausted,
            Code::Unimplemented,
        ];
        for code in [
            Code::OutOfRange,
            Code::Internal,
            Code::ResourceExhausted,
            Code::Unimplemented,
        ] {
            let status = make_final(Status::new(code, "why, 100%"));
            assert!(final_codes.contains(&status.code()), "{code:?}: {status:?}");
            assert_eq!(status.message(), "why, 100%");
        }
    }
}
