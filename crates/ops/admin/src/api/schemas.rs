//! The types behind the requests and answers that `proto/admin` declares only as a JSON document.

use holdfast_proto::admin::method;
use holdfast_proxy::SlowRequest;
use holdfast_region::{
    Applied, FailedOver, NewGroup, Region, RoleChange, SalvageList, SiteStatus, Verified,
};
use schemars::{Schema, SchemaGenerator, json_schema};

use crate::bundle::Bundle;
use crate::verdict::Verdict;
use crate::{api_keys, check::Check, nodes, scrub::Scrubbed, status::Status, wal};

/// Looks up the JSON schema of the call at `$path` in a table.
macro_rules! find {
    ($path:ident; $($method:ident => $schema:expr,)*) => {
        $(if $path == method::$method.path { Some($schema) } else)* { None }
    };
}

pub(super) fn request(path: &str, types: &mut SchemaGenerator) -> Option<Schema> {
    find! { path;
        REGIONS_ADD_GROUP => types.subschema_for::<NewGroup>(),
        REGIONS_READ_FOR_VERIFY => Region::verify_question_schema(types),
    }
}

pub(super) fn answer(path: &str, types: &mut SchemaGenerator) -> Option<Schema> {
    find! { path;
        API_KEYS_LIST => types.subschema_for::<Vec<api_keys::ApiKey>>(),
        API_KEYS_CREATE => types.subschema_for::<api_keys::CreatedApiKey>(),
        CLUSTER_GET_STATUS => types.subschema_for::<Status>(),
        CLUSTER_CHECK_TIER => types.subschema_for::<Check>(),
        CLUSTER_GET_VERDICT => types.subschema_for::<Verdict>(),
        CLUSTER_GET_BUNDLE => types.subschema_for::<Bundle>(),
        CLUSTER_LIST_SLOW_REQUESTS => types.subschema_for::<Vec<SlowRequest>>(),
        CLUSTER_SCRUB_STORE => types.subschema_for::<Scrubbed>(),
        NODES_DRAIN => types.subschema_for::<nodes::Drained>(),
        NODES_MOVE_CHANNEL => types.subschema_for::<nodes::MovedChannel>(),
        NODES_REBALANCE => types.subschema_for::<nodes::Rebalanced>(),
        WAL_STATUS => types.subschema_for::<wal::WalSummary>(),
        WAL_GET_LOG => types.subschema_for::<wal::LogSegments>(),
        WAL_CHECK_COPIES => types.subschema_for::<wal::Verification>(),
        WAL_DRAIN => types.subschema_for::<wal::DrainedLogNode>(),
        WAL_FORGET => types.subschema_for::<wal::ForgottenLogNode>(),
        WAL_GIVE_UP => types.subschema_for::<wal::GivenUpDisk>(),
        REGIONS_STATUS => types.subschema_for::<SiteStatus>(),
        REGIONS_REJOIN => types.subschema_for::<SiteStatus>(),
        REGIONS_SWITCHOVER => types.subschema_for::<RoleChange>(),
        REGIONS_FAILOVER => types.subschema_for::<FailedOver>(),
        REGIONS_MOVE_DATABASE => types.subschema_for::<RoleChange>(),
        REGIONS_LIST_SALVAGE => types.subschema_for::<SalvageList>(),
        REGIONS_APPLY_SALVAGE => types.subschema_for::<Vec<Applied>>(),
        REGIONS_VERIFY => types.subschema_for::<Verified>(),
        REGIONS_READ_FOR_VERIFY => Region::verify_answer_schema(types),
        REGIONS_ADD_GROUP => json_schema!({"type": "object", "properties": {}}),
        REGIONS_REMOVE => name_under("removed"),
        REGIONS_DISCARD_SALVAGE => name_under("discarded"),
        REGIONS_ACCEPT_LOSS => name_under("opened"),
    }
}

/// Returns the schema of a response that only echoes the request's name under `key`.
fn name_under(key: &str) -> Schema {
    json_schema!({"type": "object", "properties": {key: {"type": "string"}}, "required": [key]})
}
