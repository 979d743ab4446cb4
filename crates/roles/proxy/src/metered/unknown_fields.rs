//! Fields of requests that are newer than this release. They are never dropped in silence.

use std::{collections::HashSet, sync::Arc};

use holdfast_proto::decoded_size::UnknownField;
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;

/// Maximum number of unknown fields that are logged, once each. The limit is needed because clients
/// choose the field numbers.
const LOGGED_MAX: usize = 100;

/// Counts, logs and optionally refuses requests with unknown protobuf fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnknownFields {
    are_refused: bool,
    logged: Arc<Mutex<HashSet<UnknownField>>>,
}

impl UnknownFields {
    pub(crate) fn new(are_refused: bool) -> Self {
        Self {
            are_refused,
            logged: Arc::default(),
        }
    }

    pub(super) fn admit(&self, field: UnknownField) -> Result<(), Failure> {
        let UnknownField { message, number } = field;
        metrics::counter!("holdfast_unknown_fields_total", "message" => message).increment(1);
        if self.are_refused {
            return Err(Failure::new(
                Code::Unsupported,
                format!(
                    "field {number} of {message} is unknown to this version of Holdfast: leave out the option of the client that sets it, or upgrade the server"
                ),
            ));
        }
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && logged.insert(field) {
            tracing::warn!(
                within = message,
                number,
                "a client sends a field that this version does not know, and it has no effect; proxy.refuse_unknown_fields refuses such requests"
            );
        }
        Ok(())
    }
}
