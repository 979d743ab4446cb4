//! Converts domain types to the messages of `proto/internal` and back. The only place that names
//! both.
//!
//! Everything is destructured, so that a new field does not compile until it is handled. Messages
//! that arrive are not trusted: an invalid one is refused with the path of the field, and none can
//! make a decoder panic or allocate much more memory than the message has bytes.
//!
//! | module          | messages                                                  |
//! |-----------------|-----------------------------------------------------------|
//! | `rows`          | rows, keys, references to rows                            |
//! | `filter`        | the typed filter                                          |
//! | `read`          | searches, queries and fetches, with their view            |
//! | `vectors`       | query vectors, metrics, and the bounds of distances       |
//! | `ttl`           | the rows that have expired                                |
//! | `hits`          | the hits of a search                                      |
//! | `replica`       | a search that one node answers alone                      |
//! | `groups`        | how a search groups its hits, and the values of groups    |
//! | `summary`       | sorted rows and aggregates                                |
//! | `explained`     | the work of a search in each segment                      |
//! | `backup`        | backups, and the shards in them                           |
//! | `receipts`      | writes with an idempotency key                            |
//! | `clock`         | the reading of a clock                                    |
//! | `stream_node`, `query_node`, `worker`, `coordinator` | messages of one role only |

mod backup;
mod clock;
mod coordinator;
mod explained;
mod filter;
mod groups;
mod hits;
mod query_node;
mod read;
mod receipts;
mod replica;
mod rows;
mod stream_node;
mod summary;
#[cfg(test)]
mod tests;
mod ttl;
mod vectors;
mod worker;

use holdfast_node_api::calls::AsIs;
use holdfast_proto::internal::node as pb;
use holdfast_segment::Explanation;
use holdfast_types::{CollectionId, Failure, Timestamp};

pub(crate) use self::clock::ReadClock;

/// A type that is sent as a protobuf message.
pub(crate) trait WireMessage: Sized {
    type Wire: prost::Message + Default;

    /// # Errors
    /// The value breaks an invariant of its type, or can't be sent.
    fn into_wire(self) -> Result<Self::Wire, Failure>;

    /// # Errors
    /// The message is malformed: no node of this protocol version would send it.
    fn from_wire(wire: Self::Wire) -> Result<Self, Malformed>;

    /// Returns the collection if this request reads or writes rows. Such a call depends only on
    /// that collection's definition.
    fn only_collection(&self) -> Option<CollectionId> {
        None
    }

    /// Returns the collector for this request's work statistics, if the caller asked for an
    /// explanation.
    fn explanation(&self) -> Option<Explanation> {
        None
    }

    /// Converts a response to its message, and attaches the work statistics that the node recorded.
    fn into_answer(self, _: Option<&Explanation>) -> Result<Self::Wire, Failure> {
        self.into_wire()
    }

    /// The reverse of [`Self::into_answer`]: records the node's work on the caller's side.
    fn from_answer(wire: Self::Wire, _: Option<&Explanation>) -> Result<Self, Malformed> {
        Self::from_wire(wire)
    }
}

/// The error for an invalid message, which no node of this protocol version would send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Malformed {
    path: String,
    problem: String,
}

impl Malformed {
    fn new(path: impl Into<String>, problem: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            problem: problem.into(),
        }
    }

    /// Prefixes the error's field path with `parent`.
    fn within(mut self, parent: &str) -> Self {
        self.path = format!("{parent}.{}", self.path);
        self
    }
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.path, self.problem)
    }
}

/// Unwraps a required field, or fails with its `path`.
fn present<T>(path: &str, part: Option<T>) -> Result<T, Malformed> {
    part.ok_or_else(|| Malformed::new(path, "absent, or of a kind that this version does not know"))
}

/// Decodes a required nested message.
fn required<T: WireMessage>(path: &str, wire: Option<T::Wire>) -> Result<T, Malformed> {
    T::from_wire(present(path, wire)?).map_err(|e| e.within(path))
}

/// Decodes an optional nested message.
fn optional<T: WireMessage>(path: &str, wire: Option<T::Wire>) -> Result<Option<T>, Malformed> {
    let found = wire.map(T::from_wire).transpose();
    found.map_err(|e| e.within(path))
}

/// Decodes a list of nested messages.
fn list<T: WireMessage, C: FromIterator<T>>(
    path: &str,
    wire: Vec<T::Wire>,
) -> Result<C, Malformed> {
    let item = |(i, wire)| T::from_wire(wire).map_err(|e| e.within(&format!("{path}[{i}]")));
    wire.into_iter().enumerate().map(item).collect()
}

fn list_to_wire<T: WireMessage>(
    list: impl IntoIterator<Item = T>,
) -> Result<Vec<T::Wire>, Failure> {
    list.into_iter().map(T::into_wire).collect()
}

/// Converts a count or size to `usize`.
fn size(path: &str, number: u64) -> Result<usize, Malformed> {
    usize::try_from(number).map_err(|_| Malformed::new(path, format!("{number} is out of range")))
}

fn unknown(path: &str, number: i32) -> Malformed {
    Malformed::new(path, format!("this version does not know {number}"))
}

impl<M: prost::Message + Default> WireMessage for AsIs<M> {
    type Wire = M;

    fn into_wire(self) -> Result<M, Failure> {
        Ok(self.0)
    }

    fn from_wire(wire: M) -> Result<Self, Malformed> {
        Ok(Self(wire))
    }
}

impl WireMessage for () {
    type Wire = pb::Done;

    fn into_wire(self) -> Result<pb::Done, Failure> {
        Ok(pb::Done {})
    }

    fn from_wire(pb::Done {}: pb::Done) -> Result<Self, Malformed> {
        Ok(())
    }
}

impl WireMessage for Timestamp {
    type Wire = pb::Timestamp;

    fn into_wire(self) -> Result<pb::Timestamp, Failure> {
        Ok(pb::Timestamp { ts: self.0 })
    }

    fn from_wire(pb::Timestamp { ts }: pb::Timestamp) -> Result<Self, Malformed> {
        Ok(Self(ts))
    }
}

impl WireMessage for CollectionId {
    type Wire = pb::Collection;

    fn into_wire(self) -> Result<pb::Collection, Failure> {
        Ok(pb::Collection { collection: self.0 })
    }

    fn from_wire(pb::Collection { collection }: pb::Collection) -> Result<Self, Malformed> {
        Ok(Self(collection))
    }
}

/// A number of rows.
impl WireMessage for u64 {
    type Wire = pb::RowCount;

    fn into_wire(self) -> Result<pb::RowCount, Failure> {
        Ok(pb::RowCount { count: self })
    }

    fn from_wire(pb::RowCount { count }: pb::RowCount) -> Result<Self, Malformed> {
        Ok(count)
    }
}
