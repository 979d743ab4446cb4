//! DDL of indexes.

use std::sync::Arc;

use holdfast_meta::{
    CollectionMeta, IndexKind, keys,
    testing::{FaultyMetaStore, MetaCall},
};
use holdfast_node_api::coordinator::{AlterParams, Pair};
use holdfast_types::{Code, DataType, FieldId, FieldSchema, Metric};

use super::{
    fixtures::index_entry,
    world::{World, on, refused, whole},
};

const HNSW: [(&str, &str); 2] = [("index_type", "HNSW"), ("metric_type", "L2")];

#[tokio::test]
async fn an_index_is_named_after_its_field_and_made_once() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    w.index("vec", &HNSW).await.unwrap();
    w.named_index("vec", "vec", &HNSW).await.unwrap();
    let c = w.c();
    assert_eq!(c.indexes.len(), 1);
    let index = &c.indexes[0];
    assert_eq!((&*index.name, index.metric), ("vec", Some(Metric::L2)));
    assert_eq!(
        index.kind,
        IndexKind::Hnsw {
            m: 16,
            ef_construction: 200,
            layout: holdfast_meta::GraphLayout::Compact,
        }
    );
    assert_eq!(index.asked[0], ("index_type".to_owned(), "HNSW".to_owned()));
}

#[tokio::test]
async fn autoindex_chooses_by_the_flushed_rows_and_is_still_made_once() {
    let w = World::new().await;
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1, 2], |s| s.rows = 50_000_000)
        .await;
    for _ in 0..2 {
        w.index("vec", &[("index_type", "AUTOINDEX")])
            .await
            .unwrap();
    }
    let c = w.c();
    let [index] = &c.indexes[..] else {
        panic!("{:?}", c.indexes);
    };
    assert!(matches!(index.kind, IndexKind::Ivf { .. }), "{index:?}");
    let (key, reason) = index.asked.last().unwrap();
    assert_eq!(key, "served_by");
    assert!(reason.starts_with("loaded indexes take "), "{reason}");
}

#[tokio::test]
async fn one_distinct_index_per_field() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    let distinct = "CreateIndex failed: at most one distinct index is allowed per field";
    refused(
        w.index("vec", &[("index_type", "FLAT"), ("metric_type", "L2")])
            .await,
        distinct,
    );
    refused(
        w.index("vec", &[("index_type", "HNSW"), ("metric_type", "IP")])
            .await,
        distinct,
    );
    refused(
        w.named_index("name", "vec", &[("index_type", "INVERTED")])
            .await,
        distinct,
    );
    refused(
        w.named_index("vec", "other", &HNSW).await,
        "CreateIndex failed: creating multiple indexes on same field is not supported",
    );
    refused(
        w.index("nope", &HNSW).await,
        "cannot create index on non-exist field: nope",
    );
    refused(
        w.named_index("vec", "1x", &HNSW).await,
        "Invalid index name: 1x. The first character of a index name must be an underscore or letter.",
    );
    assert_eq!(w.c().indexes.len(), 1);
}

#[tokio::test]
async fn each_path_of_a_json_field_has_its_own_index() {
    let w = World::new().await;
    w.collection().await;
    let path = |path: &'static str, cast: &'static str| {
        [
            ("index_type", "INVERTED"),
            ("json_path", path),
            ("json_cast_type", cast),
        ]
    };
    w.index("$meta", &path("$meta[\"a\"][\"b\"]", "DOUBLE"))
        .await
        .unwrap();
    w.index("color", &path("color", "VARCHAR")).await.unwrap();
    w.index("color", &path("color", "VARCHAR")).await.unwrap();
    refused(
        w.index("color", &path("color", "BOOL")).await,
        "CreateIndex failed: at most one distinct index is allowed per field",
    );
    let c = w.c();
    let names: Vec<&str> = c.indexes.iter().map(|i| &*i.name).collect();
    assert_eq!(names, ["$meta/a/b", "$meta/color"]);
    assert_eq!(
        c.indexes[1].json_path.as_ref().unwrap().cast,
        DataType::VarChar
    );
    // The same path, written in another way, has an index already.
    refused(
        w.named_index("color", "again", &path("$meta['color']", "VARCHAR"))
            .await,
        "CreateIndex failed: creating multiple indexes on same field is not supported",
    );
    w.service.drop_index(&on("c"), "color", "").await.unwrap();
    assert_eq!(w.c().indexes.len(), 1);
}

/// A new field with the name of an indexed dynamic key does not take over the index.
#[tokio::test]
async fn an_index_stays_on_its_dynamic_key() {
    let w = World::new().await;
    w.collection().await;
    let asked = [
        ("index_type", "INVERTED"),
        ("json_path", "color"),
        ("json_cast_type", "VARCHAR"),
    ];
    w.index("color", &asked).await.unwrap();
    // The form in which a released version stored it.
    let rename = |meta: &CollectionMeta| {
        let mut meta = meta.clone();
        meta.indexes[0].json_path.as_mut().unwrap().path = "color".to_owned();
        Ok(meta)
    };
    let id = w.c().id;
    w.catalog.update_collection(id, None, rename).await.unwrap();
    let field = FieldSchema {
        nullable: true,
        ..FieldSchema::plain(FieldId(0), "color", DataType::Json)
    };
    w.service.add_field(&on("c"), field).await.unwrap();
    let c = w.c();
    let path = c.indexes[0].json_path.as_ref().unwrap();
    assert_eq!(path.path, "$meta[\"color\"]");
}

#[tokio::test]
async fn a_vector_index_is_not_dropped_while_it_is_loaded() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    w.index("name", &[]).await.unwrap();
    let c = on("c");
    w.service.load(&whole()).await.unwrap();
    let loaded = "vector index cannot be dropped on loaded collection: c, please release it first";
    refused(w.service.drop_index(&c, "vec", "").await, loaded);
    refused(w.service.drop_index(&c, "", "vec").await, loaded);
    w.service.drop_index(&c, "name", "").await.unwrap();
    w.service.drop_index(&c, "", "missing").await.unwrap();
    w.service.drop_index(&c, "missing", "").await.unwrap();
    assert_eq!(w.c().indexes.len(), 1);
    w.service.release(&c).await.unwrap();
    w.service.drop_index(&c, "vec", "vec").await.unwrap();
    assert!(w.c().indexes.is_empty());
}

#[tokio::test]
async fn a_replaced_coordinator_spares_a_partition_and_an_index_that_it_has_not_heard_of() {
    let mut w = World::new().await;
    let c = w.collection().await;
    let lagging = FaultyMetaStore::new(Arc::clone(&w.meta));
    let prompt = std::mem::replace(&mut w.meta, Arc::clone(&lagging) as _);
    w.restart().await;
    let replaced = Arc::clone(&w.service);
    w.meta = prompt;
    w.restart().await;
    // The lagging catalog catches up when it reads the collection.
    let gate = lagging.watch_gate();
    let key = keys::collection(c.id);
    gate.send_replace(false);
    lagging.fail(move |call| {
        if matches!(call, MetaCall::Range(prefix) if prefix == key) {
            gate.send_replace(true);
        }
        None
    });

    w.service.create_partition(&on("c"), "p").await.unwrap();
    w.index("vec", &HNSW).await.unwrap();
    let partition = w.c().partition("p").unwrap().id;
    let index = w.c().indexes[0].id;
    let shard = c.shard_ids().next().unwrap();
    w.store_segments(partition, &[1], |s| {
        s.indexes = vec![index_entry(shard, s.id, index)];
    })
    .await;
    w.calls.take();
    replaced.reconcile().await;
    assert_eq!(w.calls.take(), Vec::<String>::new());
    assert_eq!(w.segments().await, [(1, 1)]);
}

#[tokio::test]
async fn files_of_a_dropped_index_leave_the_manifests() {
    let w = World::new().await;
    let c = w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    let index = w.c().indexes[0].id;
    let shard = c.shard_ids().next().unwrap();
    w.store_segments(c.partitions[0].id, &[1], |s| {
        s.indexes = vec![index_entry(shard, s.id, index)];
    })
    .await;
    w.service.reconcile().await;
    assert_eq!(w.segments().await, [(1, 1)]);
    w.service.drop_index(&on("c"), "vec", "").await.unwrap();
    w.service.reconcile().await;
    assert_eq!(w.segments().await, [(1, 0)]);
    let version = w.manifests.version(shard).await.unwrap();
    w.service.reconcile().await;
    assert_eq!(
        w.manifests.version(shard).await.unwrap(),
        version,
        "nothing more to do"
    );
}

#[tokio::test]
async fn only_parameters_that_change_no_file_can_be_altered() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    let set = |key: &str, value: &str| AlterParams {
        set: Pair::list(vec![(key.to_owned(), value.to_owned())]),
        remove: Vec::new(),
    };
    let c = on("c");
    w.service
        .alter_index(&c, "vec", &set("mmap.enabled", "true"))
        .await
        .unwrap();
    assert!(
        w.c().indexes[0]
            .asked
            .contains(&("mmap.enabled".to_owned(), "true".to_owned()))
    );
    w.index("vec", &HNSW)
        .await
        .expect("it is still the same index");
    refused(
        w.service.alter_index(&c, "vec", &set("M", "8")).await,
        "M is not a configable index property",
    );
    refused(
        w.service
            .alter_index(&c, "vec", &set("mmap.enabled", "8"))
            .await,
        "invalid mmap.enabled value: 8, expected: true, false",
    );
    let missing = w
        .service
        .alter_index(&c, "x", &set("warmup", "sync"))
        .await
        .unwrap_err();
    assert_eq!(
        (missing.code, &*missing.message),
        (Code::IndexNotFound, "index not found[indexName=x]")
    );
}

#[tokio::test]
async fn a_repeated_drop_spares_a_new_index_of_the_same_name() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &HNSW).await.unwrap();
    let name = on("c");
    let drop_index = |is_repeat| {
        holdfast_meta::Attempt {
            request: 1,
            is_repeat,
        }
        .scope(holdfast_node_api::Coordinator::drop_index(
            &*w.service,
            &name,
            "",
            "vec",
        ))
    };
    for is_repeat in [false, true] {
        drop_index(is_repeat).await.unwrap();
        assert!(w.c().indexes.is_empty());
    }
    w.index("vec", &HNSW).await.unwrap();
    drop_index(true).await.unwrap();
    assert_eq!(w.c().indexes.len(), 1);
}
