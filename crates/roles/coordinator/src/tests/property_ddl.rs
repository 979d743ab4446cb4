//! Properties that have an effect, and those that are refused because they would have none.

use holdfast_meta::property::{DYNAMIC, EFFORT, ISOLATION};
use holdfast_node_api::coordinator::{CreateCollection, RaiseEffortRequest};
use holdfast_types::{Code, CollectionSchema, schema::DYNAMIC_FIELD};

use super::{
    ddl::{keyed, set, unset},
    fixtures::schema,
    world::{World, new, on, refused, refused_as, whole},
};

const NO_KEY: &str = "partition key isolation mode is enabled but no partition key field is set. Please set the partition key first";

fn with(schema: CollectionSchema, key: &str, value: &str) -> CreateCollection {
    CreateCollection {
        properties: vec![(key.to_owned(), value.to_owned())],
        ..new("c", schema)
    }
}

fn without_dynamic() -> CollectionSchema {
    let mut schema = schema();
    schema.fields.pop();
    schema.enable_dynamic_field = false;
    schema
}

#[tokio::test]
async fn isolation_needs_a_partition_key_and_begins_before_the_index() {
    let w = World::new().await;
    refused(
        w.service
            .create_collection(with(schema(), ISOLATION, "true"))
            .await,
        NO_KEY,
    );
    w.collection().await;
    let alter = async |change| w.service.alter_collection(&on("c"), &change).await;
    refused(alter(set(ISOLATION, "true")).await, NO_KEY);
    w.service.drop_collection(&on("c")).await.unwrap();

    w.service
        .create_collection(with(keyed(), ISOLATION, "True"))
        .await
        .unwrap();
    assert_eq!(w.c().isolating_key().unwrap().name, "name");
    alter(set(ISOLATION, "false")).await.unwrap();
    assert_eq!(w.c().isolating_key(), None);
    alter(set(ISOLATION, "true")).await.unwrap();
    w.index("vec", &[]).await.unwrap();
    alter(set(ISOLATION, "true")).await.expect("no change");
    alter(unset(ISOLATION)).await.expect("it ends at any time");
    refused(
        alter(set(ISOLATION, "true")).await,
        "can not alter partition key isolation mode if the collection already has a vector index. Please drop the index first",
    );
}

#[tokio::test]
async fn the_dynamic_field_is_switched_by_a_property_that_is_not_stored() {
    let w = World::new().await;
    w.service
        .create_collection(new("c", without_dynamic()))
        .await
        .unwrap();
    let before = w.c();
    let alter = async |change| w.service.alter_collection(&on("c"), &change).await;
    alter(set(DYNAMIC, "false")).await.expect("no change");
    assert_eq!(w.c(), before);
    alter(set(DYNAMIC, "True")).await.unwrap();
    let c = w.c();
    let field = c.schema.dynamic().unwrap();
    assert_eq!(
        (&*field.name, field.id),
        (DYNAMIC_FIELD, before.next_field_id)
    );
    assert!(c.schema.enable_dynamic_field && c.properties.is_empty());
    assert_eq!(c.schema.version, before.schema.version + 1);
    assert!(c.updated > before.updated);

    let asked = [
        ("index_type", "INVERTED"),
        ("json_path", "color"),
        ("json_cast_type", "VARCHAR"),
    ];
    w.index("color", &asked).await.unwrap();
    alter(set(DYNAMIC, "False")).await.unwrap();
    let c = w.c();
    assert!(c.schema.dynamic().is_none() && !c.schema.enable_dynamic_field);
    assert!(c.indexes.is_empty());
    alter(set(DYNAMIC, "true")).await.unwrap();
    assert_ne!(
        w.c().schema.dynamic().unwrap().id,
        before.next_field_id,
        "old values do not come back"
    );

    refused(
        alter(unset(DYNAMIC)).await,
        "cannot delete key dynamicfield.enabled, dynamic field schema could support set to true/false",
    );
    let mut both = set(DYNAMIC, "true");
    both.set.extend(set("my.own", "x").set);
    refused(
        alter(both).await,
        "cannot alter dynamic schema with other properties at the same time",
    );
}

#[tokio::test]
async fn properties_of_a_new_collection_take_effect() {
    let w = World::new().await;
    let create = CreateCollection {
        properties: [
            (DYNAMIC, "true"),
            ("consistency_level", "Strong"),
            ("collection.description", "words"),
            ("my.own", "x"),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .to_vec(),
        ..new("c", without_dynamic())
    };
    w.service.create_collection(create.clone()).await.unwrap();
    w.service.create_collection(create).await.expect("the same");
    let c = w.c();
    assert!(c.schema.dynamic().is_some());
    assert_eq!((c.consistency, &*c.schema.description), (0, "words"));
    assert_eq!(c.properties.keys().collect::<Vec<_>>(), ["my.own"]);
    w.service.drop_collection(&on("c")).await.unwrap();
    refused(
        w.service
            .create_collection(with(schema(), DYNAMIC, "false"))
            .await,
        "the schema has enable_dynamic_field, but the property dynamicfield.enabled is false",
    );
    refused(
        w.service
            .create_collection(with(schema(), "allow_insert_auto_id", "true"))
            .await,
        "the value for allow_insert_auto_id must be false when autoID is false",
    );
    refused_as(
        Code::Unsupported,
        w.service
            .create_collection(with(schema(), "cipher.enabled", "true"))
            .await,
        "property cipher.enabled: encryption of one collection instead of its database: not built in this version of Holdfast",
    );
}

#[tokio::test]
async fn properties_set_the_replicas_if_a_load_does_not() {
    let w = World::new().await;
    w.collection().await;
    w.index("vec", &[]).await.unwrap();
    w.service
        .alter_database("default", &set("database.resource_groups", "nowhere"))
        .await
        .unwrap();
    let load = async |load| w.service.load(&load).await;
    let missing = load(whole()).await.unwrap_err();
    assert_eq!(missing.code, Code::ResourceGroupNotFound, "{missing}");
    let groups = set("collection.resource_groups", "__default_resource_group");
    w.service.alter_collection(&on("c"), &groups).await.unwrap();
    load(whole()).await.expect("its own come first");
    let c = on("c");
    let key = "collection.replica.number";
    w.service
        .alter_collection(&c, &set(key, "1"))
        .await
        .unwrap();
    let many = w.service.alter_collection(&c, &set(key, "99")).await;
    assert_eq!(many.unwrap_err().code, Code::ResourceGroupLacksNodes);
    assert_eq!(w.c().properties[key], "1");
}

#[tokio::test]
async fn an_effort_is_raised_only_from_the_one_that_was_measured() {
    let w = World::new().await;
    let created = w.service.create_collection(new("c", schema()));
    created.await.unwrap();
    // Two proxies propose the same step, a third is behind, and none can lower the effort.
    for (from, to, expected) in [
        (1.0, 2.0, "2"),
        (1.0, 2.0, "2"),
        (2.0, 4.0, "4"),
        (1.0, 2.0, "4"),
        (4.0, 1.0, "4"),
    ] {
        let collection = w.c().id.0;
        let request = RaiseEffortRequest {
            collection,
            from,
            to,
        };
        w.service.raise_effort(&request).await.unwrap();
        assert_eq!(w.c().properties[EFFORT], expected);
    }
}
