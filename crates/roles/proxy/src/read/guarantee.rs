//! What a read must see, by its consistency level.

use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::Guarantee;
use holdfast_types::{ChannelId, Failure, Timestamp};

use crate::{Proxy, metrics};

/// Bounded staleness: how far reads may lag behind writes in an outage.
const BOUNDED_LAG_MS: u64 = 5_000;
/// The bound is rounded up to a multiple of this, so that reads in a cluster can share a point.
const BOUND_STEP_MS: u64 = 500;

/// Consistency levels as the public API numbers them.
mod level {
    pub(super) const STRONG: i32 = 0;
    pub(super) const SESSION: i32 = 1;
    pub(super) const BOUNDED: i32 = 2;
    pub(super) const EVENTUALLY: i32 = 3;
}

/// The smallest real timestamp. Clients use smaller numbers to name a consistency level.
const TIMESTAMP_MIN: u64 = 1 << 18;

/// What a request says about the time that it reads at.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsistencyRequest {
    pub(crate) consistency_level: i32,
    /// Use the collection's level instead of `consistency_level`.
    pub(crate) use_default_consistency: bool,
    /// A lower bound for the time of the read. Later pages of an iterator are read at exactly this
    /// time.
    pub(crate) guarantee_timestamp: u64,
    /// The time of a read of the past; 0 for none.
    pub(crate) travel_timestamp: u64,
    pub(crate) is_iterator: bool,
}

/// What a read must see, by its request and the default of its collection.
pub(crate) fn guarantee(
    proxy: &Proxy,
    meta: &CollectionMeta,
    requested: ConsistencyRequest,
) -> Result<Guarantee, Failure> {
    let is_followed = |channel: &ChannelId| !proxy.snapshot().is_home(*channel);
    let mut now_ms = proxy.clock.unix_ms();
    if !meta.shards.first().is_some_and(is_followed) {
        now_ms = now_ms.next_multiple_of(BOUND_STEP_MS);
    }
    let guarantee = guarantee_at(now_ms, meta.consistency, requested)?;
    let level = if requested.use_default_consistency {
        meta.consistency
    } else {
        requested.consistency_level
    };
    // The timestamp may not cover the client's writes through another proxy or site: REST has none, and
    // the SDKs keep one for each name by which they call a collection.
    let may_miss_writes = requested.guarantee_timestamp < TIMESTAMP_MIN || !meta.aliases.is_empty();
    if level == level::SESSION
        && may_miss_writes
        && matches!(guarantee, Guarantee::AtLeast(_))
        && (proxy.is_in_cluster() || meta.shards.first().is_some_and(is_followed))
    {
        return Ok(Guarantee::Strong);
    }
    // A replaced primary, and the sites that follow it, advance past its successor's timestamps
    // without having the successor's writes.
    if level != level::BOUNDED
        && !(1..TIMESTAMP_MIN).contains(&requested.guarantee_timestamp)
        && guarantee == Guarantee::AtLeast(Timestamp(requested.guarantee_timestamp))
        && let (Some(sites), Some(channel)) = (&proxy.sites, meta.shards.first())
        && sites.may_miss_failover(*channel)
    {
        return Ok(Guarantee::Strong);
    }
    let is_bounded = level == level::BOUNDED && matches!(guarantee, Guarantee::AtLeast(_));
    let is_stale = |channel: &ChannelId| proxy.snapshot().is_stale(*channel);
    if is_bounded && meta.shards.first().is_some_and(is_stale) {
        // A standby site keeps answering without its primary, but still honours a timestamp that
        // the client gave.
        metrics::stale_read();
        let named = requested.guarantee_timestamp.max(1);
        return Ok(Guarantee::AtLeast(Timestamp(named)));
    }
    // Before the end of a backfill, searches of its field would miss rows of any age.
    let filled = meta.schema.functions.iter();
    let filled = filled.filter_map(|it| meta.schema.field_by_id(it.output)?.filled_at());
    Ok(match guarantee {
        Guarantee::AtLeast(ts) => Guarantee::AtLeast(filled.fold(ts, Timestamp::max)),
        other => other,
    })
}

fn guarantee_at(
    now_ms: u64,
    default: i32,
    requested: ConsistencyRequest,
) -> Result<Guarantee, Failure> {
    let timestamp = requested.guarantee_timestamp;
    match requested.travel_timestamp {
        0 => {}
        past @ TIMESTAMP_MIN.. => return Ok(Guarantee::Exactly(Timestamp(past))),
        other => {
            return Err(Failure::invalid(format!(
                "travel_timestamp: {other} is no time"
            )));
        }
    }
    if requested.is_iterator && timestamp >= TIMESTAMP_MIN {
        return Ok(Guarantee::Exactly(Timestamp(timestamp)));
    }
    let bounded = Timestamp::from_unix_ms(now_ms.saturating_sub(BOUNDED_LAG_MS));
    let level = match requested.use_default_consistency {
        true => default,
        // Clients that predate consistency levels use the timestamp instead: 1 for anything, 2 for
        // bounded staleness, or a time.
        false if requested.consistency_level == level::STRONG && timestamp > 0 => {
            return Ok(Guarantee::AtLeast(match timestamp {
                2 => bounded,
                timestamp => Timestamp(timestamp),
            }));
        }
        false => requested.consistency_level,
    };
    match level {
        level::STRONG => Ok(Guarantee::Strong),
        level::BOUNDED => Ok(Guarantee::AtLeast(bounded.max(Timestamp(timestamp)))),
        level::EVENTUALLY => Ok(Guarantee::ANY),
        level::SESSION | 4 => Ok(Guarantee::AtLeast(Timestamp(timestamp))),
        other => Err(Failure::invalid(format!(
            "consistency_level: {other} is not in 0..=4"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use Guarantee::{AtLeast, Exactly, Strong};

    use super::*;

    const NOW_MS: u64 = 1_700_000_000_000;

    #[track_caller]
    fn check(requested: ConsistencyRequest, expect: Guarantee) {
        assert_eq!(
            guarantee_at(NOW_MS, 2, requested),
            Ok(expect),
            "{requested:?}"
        );
    }

    fn level(consistency_level: i32, guarantee_timestamp: u64) -> ConsistencyRequest {
        ConsistencyRequest {
            consistency_level,
            guarantee_timestamp,
            ..ConsistencyRequest::default()
        }
    }

    #[test]
    fn the_consistency_level_decides_what_is_seen() {
        let bounded = Timestamp::from_unix_ms(NOW_MS - 5_000);
        let written = Timestamp::from_unix_ms(NOW_MS - 7);
        check(level(0, 0), Strong);
        check(level(1, written.0), AtLeast(written));
        check(level(2, 2), AtLeast(bounded));
        check(level(2, written.0), AtLeast(written));
        check(level(3, 1), AtLeast(Timestamp(1)));
        let default = ConsistencyRequest {
            use_default_consistency: true,
            ..level(0, 0)
        };
        check(default, AtLeast(bounded));
        assert!(guarantee_at(NOW_MS, 2, level(5, 0)).is_err());
    }

    #[test]
    fn older_clients_choose_the_level_by_the_timestamp() {
        let written = Timestamp::from_unix_ms(NOW_MS - 7);
        check(level(0, 1), AtLeast(Timestamp(1)));
        check(
            level(0, 2),
            AtLeast(Timestamp::from_unix_ms(NOW_MS - 5_000)),
        );
        check(level(0, written.0), AtLeast(written));
    }

    #[test]
    fn iterators_and_reads_of_the_past_name_their_time() {
        let then = Timestamp::from_unix_ms(NOW_MS - 99_000);
        let page = ConsistencyRequest {
            is_iterator: true,
            ..level(0, then.0)
        };
        check(page, Exactly(then));
        let first = ConsistencyRequest {
            guarantee_timestamp: 0,
            ..page
        };
        check(first, Strong);
        let travel = ConsistencyRequest {
            travel_timestamp: then.0,
            ..level(0, 0)
        };
        check(travel, Exactly(then));
        let nowhere = ConsistencyRequest {
            travel_timestamp: 7,
            ..travel
        };
        assert!(guarantee_at(NOW_MS, 2, nowhere).is_err());
    }
}
