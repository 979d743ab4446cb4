//! Loading in advance for a limited time, and its progress.
//!
//! Nothing is stored: the id of a task says what it asks for. Describing a task repeats its request,
//! so a query-node that has restarted meanwhile takes it up again.

use std::fmt;

use holdfast_access::Privilege;
use holdfast_admission::Target;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::query_node::LoadProgress;
use holdfast_proto::{
    milvus::milvus::{self, PrewarmTaskState},
    status,
};
use holdfast_types::{Code, CollectionId, Failure, FieldId, Namespace, Timestamp};

use crate::{Proxy, resolve, session::Caller};

/// How long data is kept if the client does not say.
const TTL_SECONDS_DEFAULT: u64 = 3_600;
/// The longest prewarm: thirty days. Data that is always needed should have a `warmup` property
/// instead.
const TTL_SECONDS_MAX: u64 = 30 * 86_400;

#[derive(Debug, PartialEq, Eq)]
struct Task {
    collection: CollectionId,
    /// When the prewarm expires, in Unix milliseconds.
    until_ms: u64,
    /// The fields to load; empty for all.
    fields: Vec<FieldId>,
    /// The only namespace whose rows are loaded.
    namespace: Option<Namespace>,
}

impl Task {
    fn parse(id: &str) -> Option<Self> {
        let (id, namespace) = match id.split_once('/') {
            Some((id, name)) => (id, Some(Namespace::new(name).ok()?)),
            None => (id, None),
        };
        let mut parts = id.split('-');
        Some(Self {
            namespace,
            collection: CollectionId(parts.next()?.parse().ok()?),
            until_ms: parts.next()?.parse().ok()?,
            fields: parts
                .map(|field| field.parse().ok().map(FieldId))
                .collect::<Option<_>>()?,
        })
    }

    async fn request(&self, proxy: &Proxy) -> Result<LoadProgress, Failure> {
        let until = Timestamp::from_unix_ms(self.until_ms);
        let queries = &proxy.queries;
        queries
            .prewarm(self.collection, &self.fields, until, self.namespace.clone())
            .await
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.collection.0, self.until_ms)?;
        let mut fields = self.fields.iter();
        fields.try_for_each(|field| write!(f, "-{}", field.0))?;
        self.namespace
            .iter()
            .try_for_each(|namespace| write!(f, "/{namespace}"))
    }
}

/// Starts to bring fields and their indexes into the caches of the query-nodes. Loads the collection
/// first if it is not loaded.
pub(crate) async fn start(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::PrewarmRequest,
) -> Result<milvus::PrewarmResponse, Failure> {
    // `priority` and `load_params` order loads among each other, and all start at once.

    let ttl_seconds = match u64::try_from(request.ttl_seconds) {
        Ok(0) => TTL_SECONDS_DEFAULT,
        Ok(seconds) if seconds <= TTL_SECONDS_MAX => seconds,
        _ => {
            return Err(Failure::invalid(format!(
                "ttl_seconds: {} is not in 0..={TTL_SECONDS_MAX}",
                request.ttl_seconds
            )));
        }
    };
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let replicas = request.replica_number;
    let groups = &request.resource_groups;
    let load = super::load::load(name, Vec::new(), request.load_fields, replicas, groups)?;
    let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
    let namespace = resolve::named_namespace(&meta, &request.namespace, [])?;
    let mut fields = Vec::new();
    for name in &load.fields {
        match meta.schema.struct_named(name) {
            Some(parent) => fields.extend(meta.schema.fields_of(parent.id).map(|f| f.id)),
            None => fields.push(resolve::field(&meta, name)?.id),
        }
    }
    if !fields.is_empty() && !request.skip_load_dynamic_field {
        fields.extend(meta.schema.dynamic().map(|field| field.id));
    }
    fields.sort_unstable();
    fields.dedup();
    if meta.load.is_none() {
        proxy.coordinator.load(&load).await?;
    }
    let task = Task {
        collection: meta.id,
        until_ms: proxy.clock.unix_ms() + ttl_seconds * 1_000,
        fields,
        namespace,
    };
    task.request(proxy).await?;
    Ok(milvus::PrewarmResponse {
        status: Some(status::ok()),
        task_id: task.to_string(),
        namespace: request.namespace,
    })
}

/// How much of a task's data the query-nodes have.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribePrewarmTaskRequest,
) -> Result<milvus::DescribePrewarmTaskResponse, Failure> {
    let now_ms = proxy.clock.unix_ms();
    // The proxy that started the task may have a different clock.
    let latest_ms = now_ms + (TTL_SECONDS_MAX + TTL_SECONDS_DEFAULT) * 1_000;
    let task = Task::parse(&request.task_id).filter(|task| {
        let snapshot = proxy.snapshot();
        let may_load = |meta: &CollectionMeta| {
            let database = snapshot.database_by_id(meta.database);
            database.is_some_and(|d| {
                let target = Target::collection(&d.name, &meta.name);
                proxy.admission.allows(caller, Privilege::Load, &target)
            })
        };
        snapshot.collection(task.collection).is_some_and(|meta| {
            task.until_ms <= latest_ms
                && task.fields.len() <= meta.schema.fields.len()
                && may_load(meta)
        })
    });
    let task = task.ok_or_else(|| {
        Failure::invalid("taskID: there is no such prewarm task, or its collection was dropped")
    })?;
    let progress = if task.until_ms > now_ms {
        task.request(proxy).await
    } else {
        Err(Failure::invalid("its ttl_seconds are over: prewarm again"))
    };
    let (state, percent, error_message) = match progress {
        Ok(LoadProgress { loaded, total }) if loaded >= total => {
            (PrewarmTaskState::Completed, 100, String::new())
        }
        Ok(LoadProgress { loaded, total }) => {
            let percent = i32::try_from(loaded * 100 / total).unwrap_or(99);
            (PrewarmTaskState::Warming, percent, String::new())
        }
        // The task itself goes on.
        Err(failure)
            if matches!(
                failure.code,
                Code::Unavailable | Code::OutcomeUnknown | Code::Internal
            ) =>
        {
            return Err(failure);
        }
        Err(failure) => (PrewarmTaskState::Failed, 0, failure.to_string()),
    };
    Ok(milvus::DescribePrewarmTaskResponse {
        status: Some(status::ok()),
        task_id: request.task_id,
        state: state.into(),
        progress: percent,
        error_message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_task_is_its_request() {
        let task = Task {
            collection: CollectionId(7),
            until_ms: 1_000,
            fields: vec![FieldId(100), FieldId(103)],
            namespace: Some(Namespace::new("eu/acme-1").unwrap()),
        };
        assert_eq!(Task::parse(&task.to_string()), Some(task));
        for bad in ["", "7", "7-", "7-soon", "7-1-", "-7-1", "7-1--100"] {
            assert_eq!(Task::parse(bad), None, "{bad}");
        }
    }
}
