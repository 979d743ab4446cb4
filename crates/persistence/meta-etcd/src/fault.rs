//! What an error of etcd says about the request that failed.
//!
//! For a write only one question matters: is it certain that it did not happen, and will not? It is
//! certain when etcd refuses a request before it proposes it to the members, and when no connection
//! was made. Everything else leaves it open: a broken connection, a deadline, a change of leader.

use std::error::Error as _;

use etcd_client::Error;
use holdfast_meta::MetaError;
use tonic::{Code, ConnectError, Status};

use crate::compaction::FULL_HELP;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The member did not apply the request, and will not. Any member may be asked again.
    NotApplied(String),
    /// It is unknown whether a write was applied, or still will be. A read may be retried.
    Unknown(String),
    /// The member has not answered in time. As with [`Self::Unknown`], a write may still be applied.
    Silent(String),
    /// The request is invalid. It would fail at every member.
    Refused(String),
    /// The credentials are wrong, or the user lacks a permission.
    Denied(String),
    /// The history of the requested revision was compacted.
    Compacted,
    /// The answer is larger than this client accepts.
    AnswerTooLarge(String),
}

impl Fault {
    /// Whether another member, or the same one a little later, may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NotApplied(_) | Self::Unknown(_) | Self::Silent(_)
        )
    }

    /// The error for the caller. `what` names the servers.
    pub(crate) fn into_meta(self, what: &str) -> MetaError {
        let what = what.to_owned();
        match self {
            Self::NotApplied(problem) => MetaError::Unreachable { what, problem },
            Self::Unknown(problem) | Self::Silent(problem) => {
                MetaError::OutcomeUnknown { what, problem }
            }
            Self::Refused(problem) => MetaError::Refused(format!("{what}: {problem}")),
            Self::Denied(problem) => MetaError::Denied { what, problem },
            Self::Compacted => MetaError::Unreachable {
                what,
                problem: "a revision was compacted while it was read".to_owned(),
            },
            Self::AnswerTooLarge(problem) => MetaError::Damaged { what, problem },
        }
    }

    /// The message of the error.
    pub(crate) fn problem(&self) -> &str {
        match self {
            Self::NotApplied(problem)
            | Self::Unknown(problem)
            | Self::Silent(problem)
            | Self::Refused(problem)
            | Self::Denied(problem)
            | Self::AnswerTooLarge(problem) => problem,
            Self::Compacted => "compacted",
        }
    }
}

impl From<&Error> for Fault {
    fn from(error: &Error) -> Self {
        match error {
            Error::GRpcStatus(status) => Self::from(status),
            Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::InvalidMetadataValue(_) => {
                Self::Refused(error.to_string())
            }
            // A bare transport error comes from connecting. Requests report theirs as a status.
            Error::TransportError(transport) => Self::NotApplied(with_causes(transport)),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

impl From<&Status> for Fault {
    fn from(status: &Status) -> Self {
        let message = status.message().to_owned();
        if never_connected(status) {
            return Self::NotApplied(message);
        }
        match status.code() {
            // A member that is joining refuses requests until it is promoted. The code differs between versions.
            _ if message.ends_with("rpc not supported for learner") => Self::NotApplied(message),
            Code::OutOfRange if message.contains("compacted") => Self::Compacted,
            Code::OutOfRange if message.contains("message length too large") => {
                Self::AnswerTooLarge(message)
            }
            Code::PermissionDenied => Self::Denied(message),
            Code::InvalidArgument | Code::FailedPrecondition if is_auth_error(&message) => {
                Self::Denied(message)
            }
            // The token, or the permissions that it stands for, are older than the member's: log in
            // again.
            Code::Unauthenticated => Self::NotApplied(message),
            Code::InvalidArgument if message.contains("revision of auth store is old") => {
                Self::NotApplied(message)
            }
            Code::InvalidArgument | Code::NotFound | Code::Unimplemented | Code::OutOfRange => {
                Self::Refused(message)
            }
            // The interceptor that looks for a leader answers this, before the request is read.
            Code::Unavailable if message == "etcdserver: no leader" => Self::NotApplied(message),
            Code::Unavailable if message == "etcdserver: not capable" => Self::NotApplied(message),
            // The member refused the message before it decoded it.
            Code::ResourceExhausted if message.contains("received message larger than max") => {
                Self::Refused(message)
            }
            // Answered before the request is proposed. "Space exceeded" has the same code, but the
            // transaction that first exceeds the quota is applied and gets that answer too.
            Code::ResourceExhausted if message.contains("too many requests") => {
                Self::NotApplied(message)
            }
            // The member knew no leader to forward the request to.
            Code::Unknown if message == "raft proposal dropped" => Self::NotApplied(message),
            Code::ResourceExhausted if message.contains("database space exceeded") => {
                Self::Unknown(format!("{message}: {FULL_HELP}"))
            }
            _ if message.is_empty() => Self::Unknown(status.code().to_string()),
            _ => Self::Unknown(message),
        }
    }
}

fn is_auth_error(message: &str) -> bool {
    [
        "authentication failed",
        "user name is empty",
        "user name not found",
        "authentication is not enabled",
    ]
    .iter()
    .any(|text| message.contains(text))
}

/// Whether the request failed because there was no connection.
fn never_connected(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// The text of an error and its causes.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(code: Code, message: &str, expect: fn(String) -> Fault) {
        let fault = Fault::from(&Status::new(code, message));
        assert_eq!(fault, expect(message.to_owned()), "{code:?} {message}");
    }

    #[test]
    fn only_what_is_refused_before_it_is_proposed_is_certainly_not_applied() {
        let not_applied = [
            (Code::Unavailable, "etcdserver: no leader"),
            (Code::ResourceExhausted, "etcdserver: too many requests"),
            (Code::Unauthenticated, "etcdserver: invalid auth token"),
            (Code::Unknown, "raft proposal dropped"),
            (
                Code::InvalidArgument,
                "etcdserver: revision of auth store is old",
            ),
        ];
        for (code, message) in not_applied {
            check(code, message, Fault::NotApplied);
        }
        let unknown = [
            (Code::Unavailable, "etcdserver: request timed out"),
            (Code::Unavailable, "etcdserver: leader changed"),
            (Code::Unavailable, "etcdserver: server stopped"),
            (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            (Code::Unknown, "transport error"),
            (Code::Cancelled, "h2 protocol error"),
            (Code::DeadlineExceeded, "context deadline exceeded"),
        ];
        for (code, message) in unknown {
            check(code, message, Fault::Unknown);
        }
    }

    #[test]
    fn wrong_requests_and_wrong_passwords_are_distinguished() {
        check(
            Code::InvalidArgument,
            "etcdserver: request is too large",
            Fault::Refused,
        );
        check(
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
            Fault::Denied,
        );
        check(
            Code::PermissionDenied,
            "etcdserver: permission denied",
            Fault::Denied,
        );
        check(
            Code::FailedPrecondition,
            "etcdserver: authentication is not enabled",
            Fault::Denied,
        );
    }

    #[test]
    fn a_full_database_says_what_to_do() {
        let message = "etcdserver: mvcc: database space exceeded";
        check(Code::ResourceExhausted, message, |message| {
            Fault::Unknown(format!("{message}: {FULL_HELP}"))
        });
    }

    #[test]
    fn a_compacted_revision_is_its_own_fault() {
        let message = "etcdserver: mvcc: required revision has been compacted";
        check(Code::OutOfRange, message, |_| Fault::Compacted);
    }
}
