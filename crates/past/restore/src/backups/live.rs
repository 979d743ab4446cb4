//! What the server has now, in the form of a plan, to compare the plans of its copies with.

use std::{collections::BTreeMap, time::Duration};

use futures::future::try_join_all;
use holdfast_access::model::ROOT;
use holdfast_backup::RecoveryPlan;
use holdfast_node_api::coordinator::ComparedPlan;
use holdfast_storage::mirror::bootstrap::used_channels;
use holdfast_types::{ChannelId, Failure, Lsn, Timestamp};
use tokio::time::{Instant, timeout};

use super::Backups;
use crate::{
    plans::{
        definitions::{define_access, define_collection, define_database},
        user_names,
    },
    test_database::is_test_database,
};

/// How long the owners of the channels may take to name their last records.
const POSITIONS_MAX: Duration = Duration::from_secs(2);

/// The collections, users, definitions and log positions of the server.
pub(crate) struct Live {
    plan: RecoveryPlan,
    /// The latest timestamp that is known.
    pub(super) newest: Timestamp,
}

impl Live {
    /// Whether a recovery without users would lose any.
    pub(crate) fn has_users(&self) -> bool {
        self.plan.users.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Compares the plan of a copy, which was listed at `listed`, with the server.
    pub(crate) fn compare(&self, plan: &RecoveryPlan, listed: Instant) -> ComparedPlan {
        let shortfall = plan.lacks(&self.plan);
        ComparedPlan {
            lost_records: shortfall.records,
            lacks: shortfall.phrases(),
            objects: plan.objects.unwrap_or(0),
            listed_age_ms: u64::try_from(listed.elapsed().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl Backups {
    /// Describes the server. The positions are left out if a channel's owner does not answer.
    pub(crate) async fn live(&self) -> Live {
        let snapshot = self.catalog.snapshot();
        let mut plan = RecoveryPlan::of_catalog(&snapshot);
        for meta in snapshot.collections() {
            let database = snapshot.database_by_id(meta.database);
            if database.is_some_and(|it| is_test_database(it)) {
                plan.collections.remove(&meta.id);
            }
            define_collection(&mut plan, meta);
        }
        for database in snapshot.databases().filter(|it| !is_test_database(it)) {
            define_database(&mut plan, database);
        }
        let access = &self.access;
        define_access(&mut plan, &access.directory());
        let mut users = user_names(access);
        // Without logins, root has nothing that could be lost.
        users.retain(|name| name != ROOT || access.had_logins());
        plan.users = Some(users.into_iter().collect());
        let mut newest = self.hlc.next();
        if let Ok(Ok(ends)) = timeout(POSITIONS_MAX, self.log_ends()).await {
            let used = used_channels(&snapshot);
            for (channel, (last, ts)) in ends {
                newest = newest.max(ts);
                if used.contains(&channel) {
                    plan.last_records.insert(channel, last);
                }
            }
        }
        Live { plan, newest }
    }

    /// The last record of each channel, and a timestamp that is not before it.
    pub(super) async fn log_ends(&self) -> Result<BTreeMap<ChannelId, (Lsn, Timestamp)>, Failure> {
        let channels = Vec::from_iter(self.channels.now());
        let mut asked = Vec::new();
        for channel in &channels {
            let streams = &self.streams;
            asked.push(streams.point_of_channel(*channel, Timestamp::ZERO));
        }
        let points = try_join_all(asked).await?;
        let ends = points.into_iter().map(|point| (point.lsn, point.ts));
        Ok(channels.into_iter().zip(ends).collect())
    }
}
