//! Sends a failure as the status of a call: its message unchanged, and its code as a number in the
//! metadata.
//!
//! A status without that number does not come from a service of the node, but from gRPC or the
//! connection.

use holdfast_types::{Code, Failure};
use tonic::{Status, metadata::MetadataMap};

/// Metadata key for a failure's code, as a number that every release knows.
const CODE: &str = "holdfast-code";
/// Metadata key for the exact code, sent if [`CODE`] has only a fallback for older releases.
const EXACT: &str = "holdfast-code-exact";
/// Maximum length of a message in bytes; longer ones are cut. The client accepts headers of three
/// times this length, because all but plain text is sent as `%xx`.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 10;

macro_rules! codes {
    ($($number:literal $code:ident)*) => {
        fn number(code: Code) -> u64 {
            match code {
                // Only proxies use this code, in answers to their clients.
                Code::SchemaForbids => number(Code::InvalidArgument),
                $(Code::$code => $number,)*
            }
        }

        fn code(number: u64) -> Option<Code> {
            match number {
                $($number => Some(Code::$code),)*
                _ => None,
            }
        }
    };
}

// Numbers are never reused.
codes! {
    1 InvalidArgument
    2 DatabaseNotFound
    3 CollectionNotFound
    4 CollectionNotLoaded
    5 PartitionNotFound
    6 PartitionNotLoaded
    7 IndexNotFound
    8 AliasNotFound
    9 AliasNameConflict
    10 AliasExists
    11 SchemaMismatch
    12 RateLimited
    13 QuotaExceeded
    14 NotOwner
    15 Unavailable
    16 DeadlineExceeded
    17 OutcomeUnknown
    18 Conflict
    19 Corrupt
    20 Unsupported
    21 Internal
    22 ResourceGroupNotFound
    23 ResourceGroupExists
    24 ResourceGroupIllegal
    25 ResourceGroupLacksNodes
    26 NodeNotFound
    27 SegmentNotFound
    28 SnapshotTooOld
    29 NotPrimary
    30 TooManyCollections
    31 Locked
}

/// Returns the substitute for `code` that older releases understand, if it needs one.
fn fallback(code: Code) -> Option<Code> {
    match code {
        // The caller then retries with a later view. That helps unless it needs exactly this timestamp.
        Code::SnapshotTooOld => Some(Code::Conflict),
        Code::TooManyCollections => Some(Code::QuotaExceeded),
        _ => None,
    }
}

/// The status that carries a failure, with this metadata beside it.
#[must_use]
pub fn to_status(failure: Failure, mut metadata: MetadataMap) -> Status {
    let Failure {
        code, mut message, ..
    } = failure;
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    let known = fallback(code).unwrap_or(code);
    metadata.insert(CODE, number(known).into());
    if known != code {
        metadata.insert(EXACT, number(code).into());
    }
    // For tools that only know gRPC.
    let status = match code {
        Code::InvalidArgument => tonic::Code::InvalidArgument,
        Code::Unavailable | Code::NotOwner => tonic::Code::Unavailable,
        Code::Internal => tonic::Code::Internal,
        _ => tonic::Code::FailedPrecondition,
    };
    Status::with_metadata(status, message, metadata)
}

/// The failure that the other side sent. `None` if it sent none.
#[must_use]
pub fn from_status(status: &Status) -> Option<Failure> {
    let header = |key| status.metadata().get(key)?.to_str().ok();
    let sent = header(CODE)?;
    let read = |sent: &str| sent.parse().ok().and_then(code);
    Some(match header(EXACT).and_then(read).or_else(|| read(sent)) {
        Some(code) => Failure::new(code, status.message()),
        None => Failure::internal(format!(
            "a failure of the unknown kind {sent}: {}",
            status.message()
        )),
    })
}

/// What a client can do about a read that a node of an older release does not understand.
pub(crate) const UPGRADE_FIRST: &str = "it runs an older release, which lacks a feature of this request: send it again when all nodes are upgraded";

/// Whether a node refused a request because its release is too old for a part of it. Released nodes
/// report that only in the text of an internal error, which clients would not see.
pub(crate) fn is_too_new(failure: &Failure) -> bool {
    failure.code == Code::Internal
        && failure.message.starts_with("malformed request from ")
        && failure.message.contains("this version does not know")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sent(failure: &Failure) -> Option<Failure> {
        let status = to_status(failure.clone(), MetadataMap::new());
        // As in a response without a body.
        let response = status.into_http::<tonic::body::Body>();
        from_status(&Status::from_header_map(response.headers())?)
    }

    proptest! {
        #[test]
        fn failures_arrive_as_they_were(number in 1..31_u64, message: String) {
            let failure = Failure::new(code(number).expect("all are known"), message);
            prop_assert_eq!(sent(&failure), Some(failure));
        }
    }

    #[test]
    fn an_old_process_gets_the_fallback_of_a_new_code() {
        let failure = Failure::new(Code::SnapshotTooOld, "gone");
        let mut status = to_status(failure, MetadataMap::new());
        status.metadata_mut().remove(EXACT);
        assert_eq!(from_status(&status).unwrap().code, Code::Conflict);
        status.metadata_mut().insert(EXACT, 1_000.into());
        assert_eq!(from_status(&status).unwrap().code, Code::Conflict);

        let failure = Failure::new(Code::TooManyCollections, "full");
        let mut status = to_status(failure, MetadataMap::new());
        status.metadata_mut().remove(EXACT);
        assert_eq!(from_status(&status).unwrap().code, Code::QuotaExceeded);
    }

    #[test]
    fn a_request_that_is_too_new_is_told_from_other_internal_errors() {
        let refused = |why| Failure::internal(format!("malformed request from a: {why}"));
        assert!(is_too_new(&refused(
            "spec.group_by.access: absent, or of a kind that this version does not know"
        )));
        assert!(is_too_new(&refused("op: this version does not know 6")));
        assert!(!is_too_new(&refused("spec.group_by.group_size: 0")));
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let failure = Failure::invalid("ä".repeat(MESSAGE_BYTES_MAX));
        let sent = sent(&failure).unwrap();
        assert_eq!(sent.message, "ä".repeat(MESSAGE_BYTES_MAX / 2));
    }

    #[test]
    fn other_statuses_are_not_failures_of_a_service() {
        assert_eq!(from_status(&Status::unimplemented("no such service")), None);
        let mut other = Status::unknown("odd");
        other.metadata_mut().insert(CODE, 99.into());
        assert_eq!(from_status(&other).unwrap().code, Code::Internal);
    }
}
