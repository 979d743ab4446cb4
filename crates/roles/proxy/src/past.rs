//! Names of a collection as it was at a moment, such as `books@2027-01-05T10:31:07.250Z`.
//!
//! They let any client search and query the past. Privileges are those for the collection itself.
//! The coordinator says which collection answers: the named one, or a hidden branch of it.

use std::sync::Arc;

pub(crate) use holdfast_admission::past::{refuse, split};
use holdfast_meta::{CollectionMeta, FormatLevel};
use holdfast_node_api::coordinator::{CollectionName, OpenMomentRequest};
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use crate::{Proxy, resolve, session::Caller};

/// The collection that answers a read, and the timestamp of the past at which it is read: that in the
/// name, or else `travel_timestamp`, which is 0 for none.
pub(crate) async fn collection(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
    travel_timestamp: u64,
) -> Result<(Arc<CollectionMeta>, u64), Failure> {
    let (name, Some(time)) = split(name) else {
        let meta = resolve::collection(proxy, caller, database, name)?;
        return Ok((meta, travel_timestamp));
    };
    let target = resolve::target(caller, database, name)?;
    if travel_timestamp != 0 {
        return Err(Failure::invalid(
            "travel_timestamp: the name of the collection has a time already",
        ));
    }
    let at = Timestamp::from_rfc3339(time).ok_or_else(|| {
        Failure::invalid(format!(
            "collection_name: the time after {name}@ is not in RFC 3339, like 2027-01-05T10:31:07.250Z"
        ))
    })?;
    let now = Timestamp::end_of_unix_ms(proxy.clock.unix_ms());
    if at > now {
        return Err(Failure::invalid(format!(
            "collection_name: {} is in the future: the server's time is {}",
            at.to_utc(),
            now.to_utc()
        )));
    }
    // Earlier releases do not record when a partition is dropped.
    proxy
        .snapshot()
        .require_level(FormatLevel::V2, "going back to a moment")?;
    let request = OpenMomentRequest {
        collection: permitted(proxy, caller, &target, at)?.map_or(0, |id| id.0),
        name: target,
        at: at.0,
    };
    let id = CollectionId(proxy.coordinator.open_moment(&request).await?);
    let meta = proxy.snapshot().collection(id).cloned();
    Ok((meta.ok_or_else(|| closed(name, at))?, at.0))
}

/// The only collection that the caller may read under this name: the one that has it today, if it
/// existed at `at`. `None` for an administrator who asks for what came before, because the privileges
/// for a name are meant for the collection that has it. The coordinator decides what the name means.
fn permitted(
    proxy: &Proxy,
    caller: &Caller,
    name: &CollectionName,
    at: Timestamp,
) -> Result<Option<CollectionId>, Failure> {
    match resolve::collection(proxy, caller, &name.database, &name.collection) {
        Ok(meta) if meta.created <= at => Ok(Some(meta.id)),
        Ok(meta) if !caller.is_admin() => Err(Failure::invalid(format!(
            "collection {} can't be read as it was at {}, because it was created or restored at {}: only the role admin may read what had its name before",
            meta.name,
            at.to_utc(),
            meta.created.to_utc()
        ))),
        Err(failure)
            if !caller.is_admin()
                || !matches!(
                    failure.code,
                    Code::CollectionNotFound | Code::DatabaseNotFound
                ) =>
        {
            Err(failure)
        }
        _ => Ok(None),
    }
}

/// Says why a read failed if its hidden branch was dropped meanwhile.
pub(crate) fn explain(proxy: &Proxy, meta: &CollectionMeta, failure: Failure) -> Failure {
    match meta.moment {
        Some(moment) if proxy.snapshot().collection(meta.id).is_none() => {
            closed(&meta.name, moment.at)
        }
        _ => failure,
    }
}

fn closed(name: &str, at: Timestamp) -> Failure {
    let problem = format!(
        "{name}@{} was closed while it was read: try again",
        at.to_utc()
    );
    Failure::new(Code::Unavailable, problem)
}
