//! Tells the writes of others to a copy from those of this command, which an update may undo freely.

use holdfast_client::writes;
use holdfast_proto::kv;
use holdfast_types::Timestamp;

use crate::{collection::count, definitions, pages::Part, server::Collection};

/// Property with a timestamp after the command's last write. It is absent while the command writes.
const WRITTEN_UNTIL: &str = "copy.written_until";

/// What is known about the writes of others since the command last wrote.
pub(crate) enum ForeignWrites {
    None,
    /// There is at least one, at this time.
    At(Timestamp),
    /// Nothing is known, for this reason.
    Unknown(String),
}

impl ForeignWrites {
    pub(crate) async fn to(copy: Collection<'_>) -> anyhow::Result<Self> {
        let properties = definitions::describe(copy).await?.properties;
        let Some(since) = kv::get(&properties, WRITTEN_UNTIL).and_then(Timestamp::from_digits)
        else {
            return Ok(Self::Unknown(
                "the last run was interrupted, or found rows that it had not written".to_owned(),
            ));
        };
        Ok(match writes::find_after(copy, since).await? {
            Ok(found) => found.map_or(Self::None, Self::At),
            Err(refused) => Self::Unknown(refused.to_string()),
        })
    }

    /// The collection of a single namespace is not this command's own, and has no record of its runs.
    /// So any rows of the namespace may be those of others.
    pub(crate) async fn to_namespace(of: Collection<'_>, name: &str) -> Self {
        match count(of, Part::Namespace(name)).await {
            Ok(0) => Self::None,
            Ok(_) => Self::Unknown("the namespace has rows".to_owned()),
            Err(error) => Self::Unknown(format!("{error:#}")),
        }
    }

    /// Whether an update may undo a write of somebody else.
    pub(crate) fn are_possible(&self) -> bool {
        !matches!(self, Self::None)
    }
}

/// Call this before writing to a copy. If the command is killed, its writes must not count as foreign.
pub(crate) async fn begin_own(copy: Collection<'_>) -> anyhow::Result<()> {
    let properties = definitions::describe(copy).await?.properties;
    if kv::get(&properties, WRITTEN_UNTIL).is_some() {
        definitions::remove_property(copy, WRITTEN_UNTIL).await?;
    }
    Ok(())
}

/// Records that the copy had only this command's rows at `time`, so that only later writes are foreign.
pub(crate) async fn end_own(copy: Collection<'_>, time: Timestamp) -> anyhow::Result<()> {
    definitions::set_property(copy, WRITTEN_UNTIL, &time.to_string()).await
}
