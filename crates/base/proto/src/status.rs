//! The only place where a [`Failure`] is turned into what a client sees.
//!
//! A failed request is answered with a [`Status`] in a normal response. [`tonic_status`] is for
//! RPCs that fail as a whole: those that are not built, and those whose response has no `Status`.

use std::collections::HashMap;

use holdfast_types::{Cause, Code, Failure};

use crate::milvus::common::{ErrorCode, Status};

/// The code that clients know as "unexpected error".
const UNEXPECTED: i32 = 65_535;
/// Sent to clients instead of a message with internal details.
const INTERNAL_TEXT: &str = "internal error, the log of the server says more";
/// Clients recognise the message of an invalid request by this text, at its end or before the
/// values in question.
const INVALID: &str = "invalid parameter";
/// The key of `extra_info` that names the [`Cause`]. Every failure has it, with an empty value for none.
const CAUSE: &str = "cause";
/// The key under which releases 0.5.0 and 0.6.0 send and read the three causes that they know.
const MODEL_CAUSE: &str = "model_cause";
/// The names of the causes that have no numbers.
const CAUSE_NAMES: [(Cause, &str); 8] = [
    (Cause::ModelUnavailable, "unavailable"),
    (Cause::ModelBusy, "busy"),
    (Cause::ModelRefused, "model_refused"),
    (Cause::TextRefused, "text_refused"),
    (Cause::ProviderNotConfigured, "not_configured"),
    (Cause::ForeignParameter, "foreign_parameter"),
    (Cause::Field, "field"),
    (Cause::FileResource, "file_resource"),
];

/// How clients see one kind of failure.
struct PublicError {
    code: i32,
    legacy: ErrorCode,
    /// Whether the same request may succeed later.
    retriable: bool,
    /// Whether the request itself is the cause.
    is_input_error: bool,
}

/// Maps a code to Milvus's error numbers, so that clients and test suites recognise them.
fn public_error(code: Code) -> PublicError {
    let request_error = |code, legacy| PublicError {
        code,
        legacy,
        retriable: false,
        is_input_error: true,
    };
    let server_error = |code, legacy, retriable| PublicError {
        code,
        legacy,
        retriable,
        is_input_error: false,
    };
    match code {
        Code::InvalidArgument => request_error(1100, ErrorCode::IllegalArgument),
        Code::SchemaForbids => request_error(UNEXPECTED, ErrorCode::UnexpectedError),
        Code::DatabaseNotFound => request_error(800, ErrorCode::UnexpectedError),
        Code::CollectionNotFound => request_error(100, ErrorCode::CollectionNotExists),
        Code::CollectionNotLoaded => request_error(101, ErrorCode::UnexpectedError),
        Code::TooManyCollections => request_error(102, ErrorCode::UnexpectedError),
        Code::PartitionNotFound => request_error(200, ErrorCode::MetaFailed),
        Code::PartitionNotLoaded => request_error(201, ErrorCode::UnexpectedError),
        Code::IndexNotFound => request_error(700, ErrorCode::IndexNotExist),
        Code::AliasNotFound => request_error(1600, ErrorCode::UnexpectedError),
        Code::AliasNameConflict => request_error(1601, ErrorCode::UnexpectedError),
        Code::AliasExists => request_error(1602, ErrorCode::UnexpectedError),
        Code::ResourceGroupNotFound => request_error(300, ErrorCode::UnexpectedError),
        Code::ResourceGroupExists => request_error(301, ErrorCode::UnexpectedError),
        Code::ResourceGroupIllegal => request_error(303, ErrorCode::UnexpectedError),
        Code::ResourceGroupLacksNodes => server_error(304, ErrorCode::UnexpectedError, false),
        Code::NodeNotFound => server_error(901, ErrorCode::UnexpectedError, false),
        Code::SegmentNotFound => server_error(600, ErrorCode::SegmentNotFound, false),
        Code::SchemaMismatch => request_error(109, ErrorCode::SchemaMismatch),
        Code::Unsupported => request_error(3000, ErrorCode::UnexpectedError),
        // Milvus has no separate number for it. The requested timestamp is what is wrong.
        Code::SnapshotTooOld => request_error(1100, ErrorCode::IllegalArgument),
        Code::RateLimited => server_error(8, ErrorCode::RateLimit, true),
        Code::QuotaExceeded => server_error(9, ErrorCode::ForceDeny, false),
        Code::NotOwner => server_error(503, ErrorCode::NoReplicaAvailable, true),
        Code::Unavailable | Code::Conflict | Code::NotPrimary => {
            server_error(2, ErrorCode::UnexpectedError, true)
        }
        Code::DeadlineExceeded => server_error(10_001, ErrorCode::UnexpectedError, false),
        Code::Locked => server_error(2500, ErrorCode::UnexpectedError, false),
        Code::Corrupt => server_error(1001, ErrorCode::UnexpectedError, false),
        Code::OutcomeUnknown | Code::Internal => {
            server_error(UNEXPECTED, ErrorCode::UnexpectedError, false)
        }
    }
}

/// Success. All fields are empty, because clients parse numbers in a non-empty `extra_info`.
#[must_use]
pub fn ok() -> Status {
    Status::default()
}

/// Converts a failure to Milvus's status. Logs failures that need an operator's attention, and
/// replaces the message of an internal failure.
#[must_use]
pub fn from_failure(failure: &Failure) -> Status {
    let public_error = public_error(failure.code);
    let text = public_text(failure);
    let mut extra_info = HashMap::new();
    if public_error.is_input_error {
        extra_info.insert("is_input_error".to_owned(), "true".to_owned());
    }
    let cause = failure.cause.map(cause_text).unwrap_or_default();
    if let Some(Cause::ModelUnavailable | Cause::TextRefused | Cause::ModelDownloading { .. }) =
        failure.cause
    {
        extra_info.insert(MODEL_CAUSE.to_owned(), cause.clone());
    }
    extra_info.insert(CAUSE.to_owned(), cause);
    Status {
        error_code: public_error.legacy.into(),
        reason: text.clone(),
        code: public_error.code,
        retriable: public_error.retriable,
        detail: text,
        extra_info,
    }
}

fn cause_text(cause: Cause) -> String {
    if let Cause::ModelDimension(dim) = cause {
        return format!("dimension {dim}");
    }
    if let Cause::ModelDownloading {
        received_mib,
        total_mib,
    } = cause
    {
        return format!("downloading {received_mib}/{total_mib}");
    }
    let named = CAUSE_NAMES.iter().find(|(it, _)| *it == cause);
    named.map_or("", |(_, name)| name).to_owned()
}

/// Reads the cause that [`from_failure`] has written. Milvus and releases before 0.5.0 send none.
#[must_use]
pub fn cause(status: &Status) -> Option<Cause> {
    let info = &status.extra_info;
    let text = info.get(CAUSE).or(info.get(MODEL_CAUSE))?;
    if let Some(dim) = text.strip_prefix("dimension ") {
        return dim.parse().ok().map(Cause::ModelDimension);
    }
    if let Some(progress) = text.strip_prefix("downloading ") {
        let (received, total) = progress.split_once('/')?;
        return Some(Cause::ModelDownloading {
            received_mib: received.parse().ok()?,
            total_mib: total.parse().ok()?,
        });
    }
    let named = CAUSE_NAMES.iter().find(|(_, name)| name == text);
    named.map(|(cause, _)| *cause)
}

/// Whether a failure comes from a server that names every [`Cause`], as 0.7.0 and later do.
#[must_use]
pub fn names_causes(status: &Status) -> bool {
    status.extra_info.contains_key(CAUSE)
}

/// The failure as a gRPC status, for RPCs that fail as a whole.
#[must_use]
pub fn tonic_status(failure: &Failure) -> tonic::Status {
    let code = match failure.code {
        Code::InvalidArgument | Code::ResourceGroupIllegal => tonic::Code::InvalidArgument,
        Code::DatabaseNotFound
        | Code::CollectionNotFound
        | Code::PartitionNotFound
        | Code::IndexNotFound
        | Code::AliasNotFound
        | Code::ResourceGroupNotFound
        | Code::NodeNotFound
        | Code::SegmentNotFound => tonic::Code::NotFound,
        Code::CollectionNotLoaded
        | Code::SchemaForbids
        | Code::PartitionNotLoaded
        | Code::ResourceGroupLacksNodes
        | Code::SnapshotTooOld
        | Code::NotPrimary
        | Code::Locked
        | Code::SchemaMismatch => tonic::Code::FailedPrecondition,
        Code::AliasNameConflict | Code::AliasExists | Code::ResourceGroupExists => {
            tonic::Code::AlreadyExists
        }
        Code::RateLimited | Code::QuotaExceeded | Code::TooManyCollections => {
            tonic::Code::ResourceExhausted
        }
        Code::NotOwner | Code::Unavailable => tonic::Code::Unavailable,
        Code::DeadlineExceeded => tonic::Code::DeadlineExceeded,
        Code::OutcomeUnknown => tonic::Code::Unknown,
        Code::Conflict => tonic::Code::Aborted,
        Code::Corrupt => tonic::Code::DataLoss,
        Code::Unsupported => tonic::Code::Unimplemented,
        Code::Internal => tonic::Code::Internal,
    };
    tonic::Status::new(code, public_text(failure))
}

fn public_text(failure: &Failure) -> String {
    match failure.code {
        Code::Internal => {
            tracing::error!(error = %failure, "a defect failed a request");
            INTERNAL_TEXT.to_owned()
        }
        Code::Corrupt => {
            tracing::error!(error = %failure, "damaged bytes failed a request");
            failure.message.clone()
        }
        Code::InvalidArgument if !failure.message.contains(INVALID) => {
            format!("{}: {INVALID}", failure.message)
        }
        _ => failure.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Code; 32] = [
        Code::InvalidArgument,
        Code::SchemaForbids,
        Code::DatabaseNotFound,
        Code::CollectionNotFound,
        Code::CollectionNotLoaded,
        Code::PartitionNotFound,
        Code::PartitionNotLoaded,
        Code::IndexNotFound,
        Code::AliasNotFound,
        Code::AliasNameConflict,
        Code::AliasExists,
        Code::ResourceGroupNotFound,
        Code::ResourceGroupExists,
        Code::ResourceGroupIllegal,
        Code::ResourceGroupLacksNodes,
        Code::NodeNotFound,
        Code::SegmentNotFound,
        Code::SchemaMismatch,
        Code::RateLimited,
        Code::QuotaExceeded,
        Code::TooManyCollections,
        Code::NotOwner,
        Code::NotPrimary,
        Code::Unavailable,
        Code::DeadlineExceeded,
        Code::OutcomeUnknown,
        Code::Conflict,
        Code::SnapshotTooOld,
        Code::Corrupt,
        Code::Locked,
        Code::Unsupported,
        Code::Internal,
    ];

    #[test]
    fn every_failure_is_seen_by_old_and_by_new_clients() {
        for code in ALL {
            let status = from_failure(&Failure::new(code, "why"));
            assert_ne!(status.code, 0, "{code:?}");
            assert_ne!(status.error_code, 0, "{code:?}");
            assert!(!status.reason.is_empty(), "{code:?}");
            assert_eq!(status.reason, status.detail, "{code:?}");
            assert_ne!(
                tonic_status(&Failure::new(code, "why")).code(),
                tonic::Code::Ok,
                "{code:?}"
            );
        }
    }

    #[test]
    fn codes_are_those_that_clients_know() {
        #[track_caller]
        fn check(code: Code, expect: (i32, i32, bool)) {
            let s = from_failure(&Failure::new(code, "why"));
            assert_eq!((s.code, s.error_code, s.retriable), expect, "{code:?}");
        }
        check(Code::InvalidArgument, (1100, 5, false));
        check(Code::SchemaForbids, (65_535, 1, false));
        check(Code::CollectionNotFound, (100, 4, false));
        check(Code::PartitionNotFound, (200, 15, false));
        check(Code::IndexNotFound, (700, 25, false));
        check(Code::SchemaMismatch, (109, 62, false));
        check(Code::SnapshotTooOld, (1100, 5, false));
        check(Code::RateLimited, (8, 49, true));
        check(Code::QuotaExceeded, (9, 48, false));
        check(Code::TooManyCollections, (102, 1, false));
        check(Code::NotOwner, (503, 46, true));
        check(Code::Internal, (65_535, 1, false));
    }

    #[test]
    fn only_errors_in_the_request_are_input_errors() {
        let flag = |code| {
            let status = from_failure(&Failure::new(code, "why"));
            status.extra_info.get("is_input_error").cloned()
        };
        assert_eq!(flag(Code::InvalidArgument).as_deref(), Some("true"));
        assert_eq!(flag(Code::CollectionNotFound).as_deref(), Some("true"));
        for code in [Code::RateLimited, Code::Unavailable, Code::Internal] {
            assert_eq!(flag(code), None, "{code:?}");
        }
        assert!(ok().extra_info.is_empty());
        assert_eq!((ok().code, ok().error_code), (0, 0));
    }

    #[test]
    fn an_invalid_request_gets_the_text_of_milvus_once() {
        let reason = |message: &str| from_failure(&Failure::invalid(message)).reason;
        assert_eq!(reason("x is 0"), "x is 0: invalid parameter");
        let named = "x: invalid parameter[expected=1][actual=0]";
        assert_eq!(reason(named), named);
        let other = Failure::new(Code::CollectionNotFound, "no such thing");
        assert_eq!(from_failure(&other).reason, "no such thing");
    }

    #[test]
    fn an_internal_text_stays_on_the_server() {
        let failure = Failure::internal("row 7 of /secret/path");
        assert_eq!(from_failure(&failure).reason, INTERNAL_TEXT);
        assert_eq!(tonic_status(&failure).message(), INTERNAL_TEXT);
    }

    #[test]
    fn a_call_that_is_not_built_says_so() {
        let status = tonic_status(&Failure::new(Code::Unsupported, "Import is not built"));
        assert_eq!(status.code(), tonic::Code::Unimplemented);
        assert_eq!(status.message(), "Import is not built");
    }

    #[test]
    fn a_client_learns_the_cause_of_a_failure() {
        let downloading = Cause::ModelDownloading {
            received_mib: 3,
            total_mib: 90,
        };
        let named = CAUSE_NAMES.map(|(cause, _)| cause);
        for sent in named
            .into_iter()
            .chain([downloading, Cause::ModelDimension(384)])
        {
            let failure = Failure::invalid("no").caused_by(sent).within("function f");
            assert_eq!(cause(&from_failure(&failure)), Some(sent));
        }
        let plain = from_failure(&Failure::invalid("no"));
        assert_eq!(cause(&plain), None);
        assert!(names_causes(&plain));

        let mut older = from_failure(&Failure::invalid("no").caused_by(downloading));
        older.extra_info.remove(CAUSE);
        assert_eq!(cause(&older), Some(downloading));
        assert!(!names_causes(&older));
    }
}
