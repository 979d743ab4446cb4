//! What an error of a bucket means, and what to do about it.

use std::error::Error;

use object_store::client::{HttpError, HttpErrorKind};

use crate::Options;

/// Maximum length in bytes of the bucket's own message that is quoted.
const ANSWER_BYTES_MAX: usize = 300;

/// A failed request, with its cause and remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The bucket does not exist.
    #[error(
        "there is no bucket {bucket:?} at {endpoint}: create it, or correct bucket, endpoint and region"
    )]
    NoBucket {
        /// The bucket.
        bucket: String,
        /// The endpoint that was asked.
        endpoint: String,
    },
    /// No credentials were found.
    #[error(
        "no credentials for bucket {bucket:?}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or credentials_file, \
         or run where AWS gives the machine a role ({problem})"
    )]
    NoCredentials {
        /// The bucket.
        bucket: String,
        /// What was tried.
        problem: String,
    },
    /// The credentials are unknown, or do not match.
    #[error(
        "bucket {bucket:?} does not accept the credentials ({answer}): they are unknown at {endpoint}, have expired, or \
         the secret key is wrong"
    )]
    BadCredentials {
        /// The bucket.
        bucket: String,
        /// The endpoint.
        endpoint: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The clocks of this machine and the bucket differ too much.
    #[error("bucket {bucket:?} says that this machine's clock is wrong ({answer}): synchronize it")]
    WrongClock {
        /// The bucket.
        bucket: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The credentials are valid, but lack a permission.
    #[error(
        "bucket {bucket:?} refuses access ({answer}): allow s3:GetObject, s3:PutObject, s3:DeleteObject and \
         s3:ListBucket for these credentials"
    )]
    Denied {
        /// The bucket.
        bucket: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The object is in a storage class that can't be read immediately.
    #[error(
        "bucket {bucket:?} has moved it to an archive ({answer}): have the bucket restore it, as with `aws s3api restore-object`, \
         and keep lifecycle rules from archiving what must be readable"
    )]
    Archived {
        /// The bucket.
        bucket: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The bucket is in another region.
    #[error("bucket {bucket:?} is not in region {region:?} ({answer}): correct region or endpoint")]
    WrongRegion {
        /// The bucket.
        bucket: String,
        /// The region of the request.
        region: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The bucket is overloaded or has an internal error.
    #[error("bucket {bucket:?} is busy or out of order ({answer})")]
    Busy {
        /// The bucket.
        bucket: String,
        /// The bucket's answer.
        answer: String,
    },
    /// The endpoint is unreachable.
    #[error("{endpoint} cannot be reached: {problem}")]
    Unreachable {
        /// The endpoint.
        endpoint: String,
        /// The error of the network.
        problem: String,
    },
    /// An answer did not come in time.
    #[error("{endpoint} did not answer in time: {problem}")]
    TimedOut {
        /// The endpoint.
        endpoint: String,
        /// What timed out.
        problem: String,
    },
    /// Any other error.
    #[error("bucket {bucket:?} answers {answer}")]
    Other {
        /// The bucket.
        bucket: String,
        /// The bucket's answer.
        answer: String,
    },
}

impl BucketError {
    /// What the error means. `None` if the caller recognises it by its kind, such as a missing
    /// object.
    #[must_use]
    pub fn of(error: &object_store::Error, options: &Options) -> Option<Self> {
        let text = chain(error);
        let code = between(&text, "<Code>", "</Code>");
        let by_code = code.and_then(|code| Self::of_code(code, &text, options));
        if by_code.is_some() {
            return by_code;
        }
        if matches!(
            error,
            object_store::Error::NotFound { .. }
                | object_store::Error::AlreadyExists { .. }
                | object_store::Error::Precondition { .. }
                | object_store::Error::NotModified { .. }
                | object_store::Error::NotImplemented { .. }
        ) {
            return None;
        }
        Some(Self::of_status(error, &text, options))
    }

    fn of_code(code: &str, text: &str, options: &Options) -> Option<Self> {
        let bucket = options.bucket.clone();
        let answer = answer(text);
        Some(match code {
            "NoSuchBucket" => Self::NoBucket {
                bucket,
                endpoint: options.endpoint_name(),
            },
            "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "ExpiredToken"
            | "InvalidToken"
            | "TokenRefreshRequired"
            | "InvalidSecurity" => Self::BadCredentials {
                bucket,
                endpoint: options.endpoint_name(),
                answer,
            },
            "InvalidObjectState" => Self::Archived { bucket, answer },
            "RequestTimeTooSkewed" => Self::WrongClock { bucket, answer },
            "AccessDenied" | "AllAccessDisabled" | "AccountProblem" => {
                Self::Denied { bucket, answer }
            }
            "PermanentRedirect"
            | "AuthorizationHeaderMalformed"
            | "IllegalLocationConstraintException" => Self::WrongRegion {
                bucket,
                region: options.region.clone(),
                answer,
            },
            "SlowDown" | "ServiceUnavailable" | "InternalError" | "RequestLimitExceeded" => {
                Self::Busy { bucket, answer }
            }
            _ => return None,
        })
    }

    fn of_status(error: &object_store::Error, text: &str, options: &Options) -> Self {
        let bucket = options.bucket.clone();
        let endpoint = options.endpoint_name();
        let answer = answer(text);
        let http = find::<HttpError>(error);
        // The addresses at which AWS gives a machine its credentials. No other request goes there.
        let asked_for_machine_role = text.contains("169.254.169.254")
            || text.contains("169.254.170.2")
            || text.contains("169.254.170.23");
        if asked_for_machine_role {
            let problem = "this machine has no role either".to_owned();
            return Self::NoCredentials { bucket, problem };
        }
        if let Some(http) = http {
            let problem = innermost(http);
            return match http.kind() {
                HttpErrorKind::Timeout => Self::TimedOut { endpoint, problem },
                _ => Self::Unreachable { endpoint, problem },
            };
        }
        if text.contains("redirect without LOCATION") {
            return Self::WrongRegion {
                bucket,
                region: options.region.clone(),
                answer,
            };
        }
        match status(text) {
            Some(401) => Self::BadCredentials {
                bucket,
                endpoint,
                answer,
            },
            Some(403) => Self::Denied { bucket, answer },
            Some(301 | 307 | 308) => Self::WrongRegion {
                bucket,
                region: options.region.clone(),
                answer,
            },
            Some(429 | 500 | 502..=599) => Self::Busy { bucket, answer },
            _ => Self::Other { bucket, answer },
        }
    }
}

/// Whether the bucket does not support the request.
pub(crate) fn is_unsupported(error: &object_store::Error) -> bool {
    let text = chain(error);
    let code = between(&text, "<Code>", "</Code>");
    matches!(error, object_store::Error::NotImplemented { .. })
        || matches!(code, Some("NotImplemented" | "MethodNotAllowed"))
        || status(&text) == Some(501)
}

/// The error by which callers know that the bucket does not support an operation.
pub(crate) fn unsupported(operation: &str) -> object_store::Error {
    object_store::Error::NotImplemented {
        operation: format!("`{operation}`"),
        implementer: "the bucket".to_owned(),
    }
}

/// Whether the bucket has refused the form of the request.
pub(crate) fn is_bad_request(error: &object_store::Error) -> bool {
    status(&chain(error)) == Some(400)
}

/// The messages of an error and of all its causes.
fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut inner = error;
    while let Some(cause) = inner.source() {
        inner = cause;
    }
    inner.to_string()
}

fn find<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        cause = error.source();
    }
    None
}

pub(crate) fn between<'a>(text: &'a str, open: &str, close: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(open)?;
    rest.split_once(close).map(|(inside, _)| inside)
}

/// The HTTP status in the error's message.
fn status(text: &str) -> Option<u16> {
    let (_, rest) = text.split_once("status code: ")?;
    rest.get(..3)?.parse().ok()
}

/// The bucket's answer: status, code and message. The rest is left out, because it may contain the
/// access key.
fn answer(text: &str) -> String {
    let status = status(text).map(|status| status.to_string());
    let code = between(text, "<Code>", "</Code>").map(str::to_owned);
    let message = between(text, "<Message>", "</Message>").map(|m| format!("{m:?}"));
    let parts: Vec<String> = [status, code, message].into_iter().flatten().collect();
    let parts = match parts.is_empty() {
        true => text.to_owned(),
        false => parts.join(" "),
    };
    let end = parts.floor_char_boundary(ANSWER_BYTES_MAX);
    parts[..end].to_owned()
}
