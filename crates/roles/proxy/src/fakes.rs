//! A proxy over a real catalog. Its other components are fakes that answer what a test sets.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use holdfast_access::{Gate, Principal};
use holdfast_admission::audit::AuditLog;
use holdfast_meta::{Catalog, CollectionMeta, MemoryStore, NewCollection};
use holdfast_node_api::{
    Topology,
    coordinator::{
        ChangeGroupsRequest, CollectionName, CreateCollection, CreateIndexRequest, FlushReport,
        IndexProgress, LoadRequest, LoadState, Pair, RelocateRequest, StoredSegment,
        TransferRequest,
    },
    fake,
    query_node::LoadedSegment,
    stream_node::{FreshSegment, Shards},
};
use holdfast_row_files::Files;
use holdfast_runtime::{CpuPool, ManualClock, MemoryBudget};
use holdfast_types::{
    ChannelId, Code, CollectionId, CollectionSchema, DataType, Failure, FieldId, FieldSchema,
    Timestamp, schema::FIRST_USER_FIELD,
};
use parking_lot::Mutex;
use tonic::Request;

use crate::{Components, Options, Proxy, session::Caller};

/// The proxy's time.
pub(crate) const NOW_MS: u64 = 1_700_000_000_000;

/// What the fakes answer, and what they were asked.
#[derive(Default)]
pub(crate) struct Script {
    /// Calls to the coordinator that change something, as text.
    pub(crate) calls: Vec<String>,
    pub(crate) indexes: Vec<IndexProgress>,
    pub(crate) until: Option<Timestamp>,
    pub(crate) load_state: Option<LoadState>,
    pub(crate) flushes: BTreeMap<String, FlushReport>,
    pub(crate) stored: Vec<StoredSegment>,
    pub(crate) fresh: Vec<FreshSegment>,
    pub(crate) served: Vec<LoadedSegment>,
    pub(crate) query_nodes: Vec<Arc<str>>,
    /// The owner of all channels.
    pub(crate) stream_node: Option<Arc<str>>,
    /// If set, every call to the coordinator fails with this.
    pub(crate) failure: Option<Failure>,
}

/// All components of a proxy except the catalog.
#[derive(Clone, Default)]
pub(crate) struct FakeComponents(Arc<Mutex<Script>>);

impl FakeComponents {
    pub(crate) fn script(&self) -> parking_lot::MutexGuard<'_, Script> {
        self.0.lock()
    }

    fn changed(&self, call: String) -> Result<(), Failure> {
        let mut script = self.script();
        script.calls.push(call);
        script.failure.clone().map_or(Ok(()), Err)
    }

    fn ask<T>(&self, answer: impl FnOnce(&mut Script) -> T) -> Result<T, Failure> {
        let mut script = self.script();
        match script.failure.clone() {
            Some(failure) => Err(failure),
            None => Ok(answer(&mut script)),
        }
    }
}

/// A proxy with an empty default database, as in a standalone server.
pub(crate) async fn proxy() -> (Proxy, FakeComponents) {
    proxy_of("").await
}

/// Like [`proxy`], in the cluster process named `node`.
pub(crate) async fn proxy_of(node: &str) -> (Proxy, FakeComponents) {
    let parts = FakeComponents::default();
    let created = Timestamp::from_unix_ms(NOW_MS - 2_000);
    let catalog = Catalog::open(Arc::new(MemoryStore::new()), created)
        .await
        .unwrap();
    let components = Components {
        node: node.into(),
        catalog,
        coordinator: fake::coordinator(Arc::new(parts.clone())),
        streams: fake::stream_node(Arc::new(parts.clone())),
        queries: fake::query_node(Arc::new(parts.clone())),
        replicas: Arc::new(holdfast_node_api::replica::LocalReplica {
            streams: fake::stream_node(Arc::new(parts.clone())),
            queries: fake::query_node(Arc::new(parts.clone())),
        }),
        clock: Arc::new(ManualClock::new(NOW_MS)),
        pool: CpuPool::new(1).unwrap(),
        budget: MemoryBudget::new(1 << 30),
        gate: gate(&holdfast_access::Options::default()).await,
        audit: AuditLog::default(),
        models: Arc::default(),
        files: Files::default(),
    };
    (Proxy::new(Options::default(), components), parts)
}

/// Users and roles in a store of their own.
pub(crate) async fn gate(options: &holdfast_access::Options) -> Arc<Gate> {
    let clock = Arc::new(ManualClock::new(NOW_MS));
    let gate = Gate::open(Arc::new(MemoryStore::new()), options, clock);
    gate.await.unwrap()
}

/// A caller whose connection names this database; none if it is empty.
pub(crate) fn caller(database: &str) -> Caller {
    let mut request = Request::new(());
    if !database.is_empty() {
        request
            .metadata_mut()
            .insert("dbname", database.parse().unwrap());
    }
    Caller::of(
        request.metadata().as_ref(),
        request.extensions(),
        Principal::Anybody,
    )
}

/// A field that is neither the key nor anything else special.
pub(crate) fn field(id: i64, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        dim: data_type.is_dense_vector().then_some(8),
        type_params: if data_type.is_dense_vector() {
            vec![("dim".to_owned(), "8".to_owned())]
        } else {
            Vec::new()
        },
        ..FieldSchema::plain(FieldId(id), name, data_type)
    }
}

/// `id` (the key), `vector`, `price`, and the dynamic field.
pub(crate) fn schema() -> CollectionSchema {
    let first = FIRST_USER_FIELD.0;
    CollectionSchema {
        description: "things".to_owned(),
        fields: vec![
            FieldSchema {
                is_primary: true,
                ..field(first, "id", DataType::Int64)
            },
            field(first + 1, "vector", DataType::FLOAT_VECTOR),
            field(first + 2, "price", DataType::Double),
            FieldSchema::dynamic(FieldId(first + 3)),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: true,
        version: 0,
    }
}

/// Puts a collection of [`schema`] with two shards into the catalog.
pub(crate) async fn collection(proxy: &Proxy, name: &str) -> Arc<CollectionMeta> {
    let new = NewCollection {
        name: name.to_owned(),
        schema: Arc::new(schema()),
        shards: vec![ChannelId(0), ChannelId(3)],
        consistency: 2,
        properties: BTreeMap::from([("collection.ttl.seconds".to_owned(), "60".to_owned())]),
        num_partitions: 0,
        partitions: vec!["_default".to_owned()],
    };
    let created = Timestamp::from_unix_ms(NOW_MS - 1_000);
    proxy
        .catalog
        .create_collection("default", &new, created)
        .await
        .unwrap()
}

#[async_trait]
impl fake::Coordinator for FakeComponents {
    async fn create_collection(&self, create: CreateCollection) -> Result<(), Failure> {
        let CreateCollection {
            name,
            shards,
            consistency,
            key_partitions,
            ..
        } = create;
        let name = format!("{}.{}", name.database, name.collection);
        self.changed(format!(
            "create_collection {name} shards={shards} level={consistency} parts={key_partitions:?}"
        ))
    }

    async fn drop_collection(&self, name: &CollectionName) -> Result<(), Failure> {
        self.changed(format!(
            "drop_collection {}.{}",
            name.database, name.collection
        ))
    }

    async fn rename_collection(
        &self,
        name: &CollectionName,
        to: &CollectionName,
    ) -> Result<(), Failure> {
        let a = &name.database;
        let b = &to.database;
        self.changed(format!(
            "rename_collection {a}.{} {b}.{}",
            name.collection, to.collection
        ))
    }

    async fn load_state(&self, _: &CollectionName, _: &[String]) -> Result<LoadState, Failure> {
        self.ask(|script| script.load_state.unwrap_or(LoadState::NotLoaded))
    }

    async fn flush(&self, name: &CollectionName) -> Result<FlushReport, Failure> {
        self.changed(format!("flush {}", name.collection))?;
        let found = self.script().flushes.get(&name.collection).cloned();
        found.ok_or_else(|| Failure::new(Code::CollectionNotFound, "collection not found"))
    }

    async fn stored_segments(&self, _: &CollectionName) -> Result<Vec<StoredSegment>, Failure> {
        self.ask(|script| script.stored.clone())
    }

    async fn timestamp(&self) -> Result<Timestamp, Failure> {
        self.ask(|_| Timestamp::from_unix_ms(NOW_MS))
    }

    async fn create_index(&self, create: &CreateIndexRequest) -> Result<(), Failure> {
        let field = &create.field;
        let index = &create.index;
        let params = Pair::tuples(&create.params);
        self.changed(format!("create_index {field} {index:?} {params:?}"))
    }

    async fn index_progress(
        &self,
        _: &CollectionName,
        until: Option<u64>,
    ) -> Result<Vec<IndexProgress>, Failure> {
        self.ask(|script| {
            script.until = until.map(Timestamp);
            script.indexes.clone()
        })
    }

    async fn load(&self, load: &LoadRequest) -> Result<(), Failure> {
        self.changed(format!("{load:?}"))
    }

    async fn change_groups(&self, request: &ChangeGroupsRequest) -> Result<(), Failure> {
        self.changed(format!("change_groups {:?}", request.change))
    }

    async fn transfer(&self, transfer: &TransferRequest) -> Result<(), Failure> {
        self.changed(format!("{transfer:?}"))
    }

    async fn relocate(&self, what: &RelocateRequest) -> Result<(), Failure> {
        self.changed(format!("{what:?}"))
    }
}

impl Topology for FakeComponents {
    fn owner(&self, _: ChannelId) -> Option<Arc<str>> {
        self.script().stream_node.clone()
    }

    fn nodes(&self) -> Vec<Arc<str>> {
        self.script().query_nodes.clone()
    }
}

#[async_trait]
impl fake::StreamNode for FakeComponents {
    async fn fresh_segments(&self, _: Shards) -> Result<Vec<FreshSegment>, Failure> {
        Ok(self.script().fresh.clone())
    }
}

#[async_trait]
impl fake::QueryNode for FakeComponents {
    async fn segments(&self, _: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        Ok(self.script().served.clone())
    }
}
