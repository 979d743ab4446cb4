//! The timestamp at which all pages of an iterator are read.
//!
//! The client gets it with the first page and sends it back, so it could name any moment. A user who
//! may not read the past therefore gets a [`Ticket`] instead, which any proxy can check.

use holdfast_access::ticket::Ticket;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::Guarantee;
use holdfast_proto::{kv, milvus::milvus::SearchRequest};
use holdfast_types::{Code, Failure, Timestamp};

use super::check_privileges;
use crate::{
    Proxy,
    read::{guarantee::ConsistencyRequest, view::read_point},
    session::Caller,
};

/// What a read must see, given the `guarantee` that its request asks for. Also returns the ticket that
/// the answer has instead of its timestamp, if the caller needs one.
pub(crate) async fn of_iterator(
    proxy: &Proxy,
    caller: &Caller,
    meta: &CollectionMeta,
    requested: ConsistencyRequest,
    guarantee: Guarantee,
) -> Result<(Guarantee, Option<u64>), Failure> {
    // The driver has checked this moment.
    if requested.travel_timestamp != 0 {
        return Ok((guarantee, None));
    }
    // pymilvus skips an iterator's offset by plain queries, which have its ticket too.
    if let Some(ticket) = Ticket::of(requested.guarantee_timestamp) {
        let at = Box::pin(check_ticket(proxy, caller, meta, ticket)).await?;
        return Ok((Guarantee::Exactly(at), Some(ticket.number())));
    }
    if !requested.is_iterator {
        return Ok((guarantee, None));
    }
    match (guarantee, proxy.admission.check_history(caller, meta)) {
        (Guarantee::Exactly(at), Ok(())) => {
            let at = Box::pin(permitted_moment(proxy, caller, meta, at)).await?;
            Ok((Guarantee::Exactly(at), None))
        }
        (Guarantee::Exactly(_), Err(denied)) => Err(denied.within(
            "guarantee_timestamp: this is not what the iterator's first page has returned, so start it again without one",
        )),
        (_, Ok(())) => Ok((guarantee, None)),
        (_, Err(_)) => {
            let at = Box::pin(first_moment(proxy, meta, guarantee)).await?;
            let gate = &proxy.admission.gate;
            let ticket = gate.issue_ticket(caller.principal(), meta.id, at)?;
            Ok((Guarantee::Exactly(at), Some(ticket.number())))
        }
    }
}

/// The `guarantee_timestamp` of a search. The iterator of the Node.js SDK sends it as a parameter.
pub(crate) fn guarantee_timestamp(request: &SearchRequest) -> Result<u64, Failure> {
    let param = |key| kv::get(&request.search_params, key);
    match param("search_iter_v2").and(param("guarantee_timestamp")) {
        Some(text) if request.guarantee_timestamp == 0 => text
            .parse()
            .map_err(|_| Failure::invalid("search_params: guarantee_timestamp is no timestamp")),
        _ => Ok(request.guarantee_timestamp),
    }
}

/// The timestamp of a ticket that the caller got for this collection.
pub(super) async fn check_ticket(
    proxy: &Proxy,
    caller: &Caller,
    meta: &CollectionMeta,
    ticket: Ticket,
) -> Result<Timestamp, Failure> {
    let recent = read_point(proxy, meta, Guarantee::ANY).await?;
    let present = present(proxy, meta, recent.ts);
    let gate = &proxy.admission.gate;
    gate.check_ticket(caller.principal(), meta.id, ticket, present)
}

/// A timestamp that satisfies `guarantee`, and that a ticket can name.
async fn first_moment(
    proxy: &Proxy,
    meta: &CollectionMeta,
    guarantee: Guarantee,
) -> Result<Timestamp, Failure> {
    let reached = read_point(proxy, meta, guarantee).await?.ts;
    let at = Ticket::first_from(reached, present(proxy, meta, reached));
    if at > reached {
        // An owner whose timestamps are ahead of its clock would refuse a later one.
        let issued = Guarantee::Issued(at);
        proxy.streams.read_point(meta.id.into(), issued).await?;
    }
    Ok(at)
}

/// The time by which tickets expire, for a collection whose channels have `reached` a timestamp.
/// Timestamps may be far ahead of the clock, and stand still at a site that has lost its primary.
fn present(proxy: &Proxy, meta: &CollectionMeta, reached: Timestamp) -> Timestamp {
    if proxy.snapshot().is_home_of(meta) {
        reached.max(Timestamp::from_unix_ms(proxy.clock.unix_ms()))
    } else {
        reached
    }
}

/// The moment at which a caller with `ReadHistory` reads for the timestamp `at`. A first page has the
/// timestamp of the last write, which may be from the collection's time in another database.
async fn permitted_moment(
    proxy: &Proxy,
    caller: &Caller,
    meta: &CollectionMeta,
    at: Timestamp,
) -> Result<Timestamp, Failure> {
    match check_privileges(proxy, caller, meta, at).await {
        Err(refused)
            if matches!(
                refused.code,
                Code::InvalidArgument | Code::SnapshotTooOld | Code::Unsupported
            ) =>
        {
            Ok(meta.updated)
        }
        checked => checked.map(|()| at),
    }
}
