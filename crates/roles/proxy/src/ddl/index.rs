//! Indexes: create, describe with their progress, alter, drop.

use holdfast_expr::name_of_path;
use holdfast_meta::{CollectionMeta, IndexMeta, NameOf, check_name};
use holdfast_node_api::coordinator::{CreateIndexRequest, IndexProgress, Pair};
use holdfast_proto::{
    kv::{self, Params},
    milvus::{
        common::{IndexState, KeyValuePair, Status},
        milvus::{self, IndexDescription},
    },
    status,
};
use holdfast_types::{
    Code, Failure, limits::MAX_NAME_LENGTH, schema::DYNAMIC_FIELD, shadow::Shadow,
};

use super::change::change;
use crate::{Proxy, past, resolve, session::Caller};

const INDEX_TYPE: &str = "index_type";
const METRIC_TYPE: &str = "metric_type";
/// Parameter of an index on a value in JSON. With it, the field may be the name of a dynamic key.
const JSON_CAST_TYPE: &str = "json_cast_type";

/// Defines an index. It is built in the background.
pub(crate) async fn create(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::CreateIndexRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    check_field(&request.field_name)?;
    if !request.index_name.is_empty() {
        check_name(NameOf::Index, &request.index_name)?;
    }
    Params::new("extra_params", &request.extra_params)?;
    let create = CreateIndexRequest {
        name,
        field: request.field_name,
        index: request.index_name,
        params: Pair::list(kv::to_domain(&request.extra_params)),
    };
    let is_path = kv::get(&request.extra_params, JSON_CAST_TYPE).is_some();
    let created = proxy.coordinator.create_index(&create).await;
    created.map_err(|failure| {
        resolve::as_schema_failure(proxy, &create.name, failure, |schema| {
            schema.field(&create.field).is_none() && !is_path
        })
    })?;
    Ok(status::ok())
}

/// Refuses a name that no field can have.
fn check_field(name: &str) -> Result<(), Failure> {
    match name {
        DYNAMIC_FIELD => Ok(()),
        _ => holdfast_meta::check_field_name(name),
    }
}

/// Changes an index's parameters.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterIndexRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    if request.index_name.is_empty() {
        return Err(Failure::invalid("index_name: index name is empty"));
    }
    let change = change("extra_params", &request.extra_params, request.delete_keys)?;
    proxy
        .coordinator
        .alter_index(&name, &request.index_name, &change)
        .await?;
    Ok(status::ok())
}

/// Drops an index by its name, or all indexes of a field. Dropping a missing one succeeds.
pub(crate) async fn drop(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DropIndexRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    if request.index_name.is_empty() && request.field_name.is_empty() {
        return Err(Failure::invalid(
            "index_name, field_name: one of them must not be empty",
        ));
    }
    proxy
        .coordinator
        .drop_index(&name, &request.field_name, &request.index_name)
        .await?;
    Ok(status::ok())
}

/// The indexes of a collection that a request selects. An empty text matches any.
struct Selection<'a> {
    database: &'a str,
    collection: &'a str,
    field: &'a str,
    index: &'a str,
    /// Only rows with a timestamp up to this one count; 0 means all.
    until: u64,
}

impl Selection<'_> {
    /// The selected indexes with their progress, at least one.
    async fn find(&self, proxy: &Proxy, caller: &Caller) -> Result<Vec<IndexDescription>, Failure> {
        let target = resolve::target(caller, self.database, self.collection)?;
        if !self.field.is_empty() {
            check_field(self.field)?;
        }
        let until = Some(self.until).filter(|&until| until > 0);
        let progress = proxy.coordinator.index_progress(&target, until).await?;
        // The catalog is read after the progress, so an index found in both was not dropped in
        // between.
        let meta = resolve::collection(proxy, caller, self.database, self.collection)?;
        self.select(&meta, &progress)
    }

    /// The selected indexes of `collection@time`. A moment builds nothing, so they have neither a
    /// state nor counts of rows.
    async fn find_past(
        &self,
        proxy: &Proxy,
        caller: &Caller,
    ) -> Result<Vec<IndexDescription>, Failure> {
        if !self.field.is_empty() {
            check_field(self.field)?;
        }
        let (meta, _) = past::collection(proxy, caller, self.database, self.collection, 0).await?;
        let no_progress = |index: &IndexMeta| IndexProgress {
            index: index.id.0,
            ..IndexProgress::default()
        };
        let progress: Vec<_> = meta.indexes.iter().map(no_progress).collect();
        let mut found = self.select(&meta, &progress)?;
        for index in &mut found {
            index.set_state(IndexState::None);
        }
        Ok(found)
    }

    fn select(
        &self,
        meta: &CollectionMeta,
        progress: &[IndexProgress],
    ) -> Result<Vec<IndexDescription>, Failure> {
        let field = match self.field {
            "" => None,
            // The request may name a dynamic key.
            _ if meta.schema.dynamic().is_some() => meta.schema.field(self.field).map(|f| f.id),
            name => Some(resolve::field(meta, name)?.id),
        };
        let is_wanted = |index: &&IndexMeta| {
            let is_listed = self.index.is_empty() && Shadow::split(&index.name).is_none();
            (is_listed || index.name == self.index)
                && (self.field.is_empty()
                    || field.map_or_else(
                        || field_name(meta, index) == self.field,
                        |id| index.field == id,
                    ))
        };
        let found: Vec<IndexDescription> = meta
            .indexes
            .iter()
            .filter(is_wanted)
            .filter_map(|index| {
                let progress = progress.iter().find(|p| p.index == index.id.0)?;
                let mut described = description(meta, index, progress);
                // Clients compare the parameters in a listing with those that they asked for.
                if self.index.is_empty() {
                    described.params.retain(|p| p.key != IndexMeta::SERVED_BY);
                }
                Some(described)
            })
            .collect();
        if found.is_empty() {
            // The generated name of an index on a path may break the rules for names, so any text
            // is looked up. The message shows only as much of it as a name may have.
            let index: String = self.index.chars().take(MAX_NAME_LENGTH).collect();
            let what = [
                ("index", &*index),
                ("field", self.field),
                ("collection", &meta.name),
            ];
            let what = what.iter().filter(|(_, name)| !name.is_empty());
            let what: String = what
                .map(|(what, name)| format!("[{what}={name}]"))
                .collect();
            return Err(Failure::new(
                Code::IndexNotFound,
                format!("index not found{what}"),
            ));
        }
        Ok(found)
    }
}

fn description(
    meta: &CollectionMeta,
    index: &IndexMeta,
    progress: &IndexProgress,
) -> IndexDescription {
    let count = |rows: u64| i64::try_from(rows).unwrap_or(i64::MAX);
    IndexDescription {
        index_name: index.name.clone(),
        index_id: index.id.0,
        params: params(index, progress.served_by.as_deref()),
        field_name: field_name(meta, index),
        indexed_rows: count(progress.indexed_rows),
        total_rows: count(progress.total_rows),
        state: state_of(progress).into(),
        index_state_fail_reason: match (&progress.failure, &progress.last_error) {
            (Some(failure), _) => failure.clone(),
            (None, Some(error)) => format!("the build is tried again after this error: {error}"),
            (None, None) => String::new(),
        },
        pending_index_rows: count(progress.pending_rows),
        min_index_version: 0,
        max_index_version: 0,
    }
}

/// The name that the client gave when it created the index, and that it waits for: a field or a
/// dynamic key.
fn field_name(meta: &CollectionMeta, index: &IndexMeta) -> String {
    let path = index.json_path.as_ref();
    path.and_then(|json| name_of_path(&json.path, &meta.schema))
        .or_else(|| Some(meta.schema.field_by_id(index.field)?.name.clone()))
        .unwrap_or_default()
}

/// The state of an index: `Finished` once it covers all rows. Clients poll until it is `Finished`
/// or `Failed`.
fn state_of(progress: &IndexProgress) -> IndexState {
    match progress {
        IndexProgress {
            failure: Some(_), ..
        } => IndexState::Failed,
        IndexProgress {
            pending_rows: 0, ..
        } => IndexState::Finished,
        IndexProgress { .. } => IndexState::InProgress,
    }
}

/// The parameters that the client gave, completed with those that the server chose.
fn params(index: &IndexMeta, served_by: Option<&str>) -> Vec<KeyValuePair> {
    let stored = index.asked.iter().map(|(k, v)| (k.as_str(), v.as_str()));
    let (reason, asked): (Vec<_>, Vec<_>) = stored.partition(|(k, _)| *k == IndexMeta::SERVED_BY);
    let mut shown = kv::to_wire(asked);
    if kv::get(&shown, INDEX_TYPE).is_none() {
        shown.push(kv::pair(INDEX_TYPE, index.kind.name()));
    }
    if let Some(metric) = index.metric
        && kv::get(&shown, METRIC_TYPE).is_none()
    {
        shown.push(kv::pair(METRIC_TYPE, metric.to_string()));
    }
    if let Some(served_by) = served_by {
        shown.push(kv::pair(IndexMeta::SERVED_BY, served_by));
    } else if kv::get(&shown, INDEX_TYPE) != Some(index.kind.name()) {
        let mut served_by = index.kind.to_string();
        if let Some((_, reason)) = reason.first() {
            served_by = format!("{served_by}, because {reason}");
        }
        shown.push(kv::pair(IndexMeta::SERVED_BY, served_by));
    }
    shown
}

/// Describes indexes: their parameters and their progress.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribeIndexRequest,
) -> Result<milvus::DescribeIndexResponse, Failure> {
    let selection = Selection {
        database: &request.db_name,
        collection: &request.collection_name,
        field: &request.field_name,
        index: &request.index_name,
        until: request.timestamp,
    };
    let index_descriptions = match past::split(&request.collection_name) {
        (_, None) => selection.find(proxy, caller).await?,
        (_, Some(_)) => selection.find_past(proxy, caller).await?,
    };
    Ok(milvus::DescribeIndexResponse {
        status: Some(status::ok()),
        index_descriptions,
    })
}

/// Like [`describe`], but selects by the name of the index only.
pub(crate) async fn statistics(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetIndexStatisticsRequest,
) -> Result<milvus::GetIndexStatisticsResponse, Failure> {
    let selection = Selection {
        database: &request.db_name,
        collection: &request.collection_name,
        field: "",
        index: &request.index_name,
        until: request.timestamp,
    };
    let index_descriptions = selection.find(proxy, caller).await?;
    Ok(milvus::GetIndexStatisticsResponse {
        status: Some(status::ok()),
        index_descriptions,
    })
}

/// The state of an index, or one state for all selected ones.
pub(crate) async fn state(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetIndexStateRequest,
) -> Result<milvus::GetIndexStateResponse, Failure> {
    let selection = Selection {
        database: &request.db_name,
        collection: &request.collection_name,
        field: &request.field_name,
        index: &request.index_name,
        until: 0,
    };
    let (state, fail_reason) = state_of_all(&selection.find(proxy, caller).await?);
    Ok(milvus::GetIndexStateResponse {
        status: Some(status::ok()),
        state: state.into(),
        fail_reason,
    })
}

/// The combined state of indexes: `Failed`, with the reason, if any has failed, and `Finished` once
/// all are.
fn state_of_all(found: &[IndexDescription]) -> (IndexState, String) {
    if let Some(failed) = found.iter().find(|d| d.state() == IndexState::Failed) {
        return (IndexState::Failed, failed.index_state_fail_reason.clone());
    }
    if found.iter().all(|d| d.state() == IndexState::Finished) {
        return (IndexState::Finished, String::new());
    }
    (IndexState::InProgress, String::new())
}

/// Row counts of one index.
pub(crate) async fn build_progress(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetIndexBuildProgressRequest,
) -> Result<milvus::GetIndexBuildProgressResponse, Failure> {
    let selection = Selection {
        database: &request.db_name,
        collection: &request.collection_name,
        field: &request.field_name,
        index: &request.index_name,
        until: 0,
    };
    match selection.find(proxy, caller).await?.as_slice() {
        [one] => Ok(milvus::GetIndexBuildProgressResponse {
            status: Some(status::ok()),
            indexed_rows: one.indexed_rows,
            total_rows: one.total_rows,
        }),
        several => Err(Failure::invalid(format!(
            "index_name: the collection has {} such indexes, name one of them",
            several.len()
        ))),
    }
}

#[cfg(test)]
mod tests;
