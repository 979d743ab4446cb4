//! What one site says about its own definitions and rows.

use std::sync::Arc;

use futures::future::try_join_all;
use holdfast_meta::{
    CollectionMeta, collection_to_bytes, database_to_bytes, keys,
    topology::{self, Topology},
};
use holdfast_proxy::Sites;
use holdfast_runtime::CpuPool;
use holdfast_scan::{Query, check_intact, open_any_size};
use holdfast_segment::QuerySpec;
use holdfast_storage::{SegmentEntry, decode_manifest};
use holdfast_types::{Code, CollectionId, Failure, FieldId, PartitionId, Timestamp};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    CATCH_UP_MAX, Definitions, Rows, RowsQuestion, VerifyRequest, digest::Digest, to_json,
};
use crate::{Region, terms::within};

/// Number of rows that are read at a time, unless they are large.
const PAGE_ROWS: usize = 50_000;
const PAGE_BYTES: u64 = 8 << 20;
const ACCESS: &str = "access/";
/// Prefixes of the metadata keys that are compared as stored. The rest of a key is its name in the
/// report.
const PREFIXES: [&str; 3] = [ACCESS, keys::SCHEDULES, keys::FILE_RESOURCES];

pub(super) async fn answer(region: &Region, question: VerifyRequest) -> Result<Value, Failure> {
    match question {
        VerifyRequest::Now => to_json(&now(region).await?.0),
        VerifyRequest::Revision => to_json(&Sites::revision(region).await?),
        VerifyRequest::Definitions => to_json(&definitions(region).await?),
        VerifyRequest::Rows(question) => to_json(&match Box::pin(rows(region, question)).await {
            Ok(rows) => rows,
            Err(failure) => match failure.code {
                Code::CollectionNotFound => Rows::Absent,
                Code::Conflict | Code::SnapshotTooOld => Rows::Outdated(failure.message),
                Code::Corrupt => Rows::Damaged(failure.message),
                _ => return Err(failure),
            },
        }),
    }
}

/// A timestamp after every write that this site has acknowledged.
async fn now(region: &Region) -> Result<Timestamp, Failure> {
    let streams = &region.streams;
    let snapshot = region.catalog.snapshot();
    let mut channels = region.channels.now();
    channels.retain(|channel| snapshot.is_home(*channel));
    let points = channels
        .into_iter()
        .map(|id| streams.point_of_channel(id, Timestamp::ZERO));
    let points: Vec<_> = points.collect();
    let points = try_join_all(points).await?;
    let now = region.coordinator.timestamp().await?;
    Ok(points.iter().map(|it| it.ts).fold(now, Timestamp::max))
}

async fn definitions(region: &Region) -> Result<Definitions, Failure> {
    let topology = region.topology()?;
    for group in &topology.groups {
        region.catch_up_definitions(&topology, group).await?;
    }
    let snapshot = region.catalog.snapshot();
    let mut found = Definitions::default();
    for database in snapshot.databases() {
        let hash = xxh3_64(&database_to_bytes(database));
        (found.hashes).insert(format!("database {}", database.name), hash);
        for meta in snapshot.collections_of(&database.name)? {
            // Each site places replicas itself.
            let mut bytes = vec![u8::from(meta.load.is_some())];
            bytes.extend(collection_to_bytes(&CollectionMeta {
                load: None,
                ..CollectionMeta::clone(&meta)
            }));
            let name = format!("{}.{}", database.name, meta.name);
            (found.hashes).insert(format!("collection {name}"), xxh3_64(&bytes));
            found.collections.insert(meta.id.0, name);
        }
    }
    for prefix in PREFIXES {
        let items = region.meta.range(prefix).await?.items;
        for item in items.iter().filter(|it| topology::is_followed(&it.key)) {
            let name = item.key.trim_start_matches(ACCESS);
            (found.hashes).insert(name.replacen('/', " ", 1), xxh3_64(&item.value));
        }
    }
    Ok(found)
}

async fn rows(region: &Region, question: RowsQuestion) -> Result<Rows, Failure> {
    let id = CollectionId(question.collection);
    let at = Timestamp(question.at);
    let is_complete = |now: Option<&Topology>| {
        now.is_none_or(|it| !it.incomplete.contains(&id) || it.is_lost(id))
    };
    let completing = region.catalog.wait_for_topology(is_complete);
    within(
        CATCH_UP_MAX,
        "the copy of a restored collection",
        completing,
    )
    .await?;
    let exported = region.streams.export(id.into(), at).await?;
    let Some(meta) = region.catalog.latest(id).await? else {
        return Ok(Rows::Absent);
    };
    // Merges may have removed values that a change since then has dropped.
    if meta.redefined > at || meta.created > at {
        return Ok(Rows::Outdated(
            "its definition changed meanwhile".to_owned(),
        ));
    }
    let spec = QuerySpec {
        filter: None,
        keys: None,
        fields: stored_fields(&meta),
        limit: Some(PAGE_ROWS),
        after: None,
        at,
        ttl_before: meta.expired(|age| {
            let age_ms = age.as_secs().saturating_mul(1_000);
            question.expiry_ms.saturating_sub(age_ms)
        }),
        one_per_namespace: false,
    };
    // Use a separate pool, so that searches are not slowed down.
    let pool = CpuPool::new(1).map_err(|error| Failure::internal(error.to_string()))?;
    let mut digest = Digest::default();
    for bytes in exported.into_iter().filter_map(|shard| shard.manifest) {
        let manifest = decode_manifest(&bytes).map_err(Failure::internal)?;
        for entry in &manifest.segments {
            // Rows of a dropped partition may not have been removed yet.
            if meta.partition_by_id(entry.partition).is_some() {
                let reading = add_segment(region, &pool, entry, &meta, (&spec, &question), digest);
                digest = reading.await?;
            }
        }
    }
    let redefined = meta.redefined.0;
    Ok(Rows::Read { redefined, digest })
}

/// All fields but the terms and signatures of texts, which may be filled in the background.
fn stored_fields(meta: &CollectionMeta) -> Vec<FieldId> {
    let ids = meta.schema.fields.iter().map(|field| field.id);
    ids.filter(|id| !meta.schema.is_computed(*id)).collect()
}

async fn add_segment(
    region: &Region,
    pool: &CpuPool,
    entry: &SegmentEntry,
    meta: &CollectionMeta,
    (spec, question): (&QuerySpec, &RowsQuestion),
    mut digest: Digest,
) -> Result<Digest, Failure> {
    let segment = open_any_size(&region.store, pool, entry, meta).await?;
    let mut after = None;
    loop {
        let query = Query {
            spec: Arc::new(QuerySpec {
                after,
                ..spec.clone()
            }),
            schema: Arc::clone(&meta.schema),
            bytes_max: Some(PAGE_BYTES),
            budget: Arc::clone(region.proxy.budget()),
        };
        let page = query.run(pool, vec![Arc::clone(&segment)]).await?;
        if page.is_empty() {
            check_intact(&segment)?;
            return Ok(digest);
        }
        after = page.last_key()?;
        // With a partition key, a row's values say where it is, and its segment may be mixed.
        let partition = match meta.schema.partition_key() {
            Some(_) => PartitionId(0),
            None => entry.partition,
        };
        let listed = question.listed.clone();
        let namespaced = meta
            .schema
            .has_namespaces()
            .then(|| Arc::clone(&meta.schema));
        let added = pool.run(move || {
            digest
                .add(&page.batch, partition, namespaced.as_deref(), &listed)
                .map(|()| digest)
        });
        digest = added.await??;
    }
}
