//! Load and release.

use holdfast_meta::LoadSpec;
use holdfast_node_api::{
    coordinator::{
        ChangeGroupsRequest, CollectionName, GroupChange, LoadRequest, LoadState, ResourceGroup,
        ResourceGroups, TransferRequest,
    },
    query_node::LoadProgress,
};
use holdfast_types::{Code, DataType, Failure, FieldSchema, ResourceGroupSize};

use super::{
    ddl::set,
    fixtures::{field, schema},
    world::{World, new, on, refused, refused_as, whole},
};

fn partitions(names: &[&str]) -> LoadRequest {
    LoadRequest {
        partitions: strings(names),
        ..whole()
    }
}

fn fields(names: &[&str]) -> LoadRequest {
    LoadRequest {
        fields: strings(names),
        ..whole()
    }
}

fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|n| (*n).to_owned()).collect()
}

impl World {
    /// Creates `c` with partitions `p` and `q` and an index.
    pub(super) async fn indexed(&self) {
        self.collection().await;
        for partition in ["p", "q"] {
            self.service
                .create_partition(&on("c"), partition)
                .await
                .unwrap();
        }
        self.index("vec", &[]).await.unwrap();
    }

    /// The names of the loaded partitions; `None` when nothing is loaded.
    fn loaded(&self) -> Option<Vec<String>> {
        let c = self.c();
        let LoadSpec { partitions, .. } = c.load.clone()?;
        let name = |id| c.partition_by_id(id).unwrap().name.clone();
        Some(partitions.into_iter().map(name).collect())
    }

    async fn state(&self, partitions: &[&str]) -> LoadState {
        self.service
            .load_state(&on("c"), &strings(partitions))
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn every_vector_needs_an_index() {
    let w = World::new().await;
    let mut two = schema();
    two.fields.insert(
        2,
        FieldSchema {
            id: holdfast_types::FieldId(110),
            ..field("vec2", DataType::FLOAT_VECTOR)
        },
    );
    w.service.create_collection(new("c", two)).await.unwrap();
    let load = async |load| w.service.load(&load).await;
    let none = load(whole()).await.unwrap_err();
    assert_eq!(
        (none.code, &*none.message),
        (Code::IndexNotFound, "index not found[collection=c]")
    );
    w.index("name", &[]).await.unwrap();
    refused(
        load(whole()).await,
        "there is no vector index on field: [vec vec2], please create index firstly",
    );
    w.index("vec", &[]).await.unwrap();
    refused(
        load(whole()).await,
        "there is no vector index on field: [vec2], please create index firstly",
    );
    assert_eq!(w.loaded(), None);
    load(fields(&["id", "vec"])).await.unwrap();
    assert_eq!(w.c().load.as_ref().unwrap().fields.len(), 2);
    w.index("vec2", &[]).await.unwrap();
    load(whole())
        .await
        .expect("the fields change without a release");
    assert!(w.c().load.as_ref().unwrap().fields.is_empty());
}

#[tokio::test]
async fn a_refresh_does_not_undo_what_overtook_it() {
    let w = World::new().await;
    w.indexed().await;
    let refresh = LoadRequest {
        keeps_partitions: true,
        keeps_fields: true,
        ..partitions(&["p", "q"])
    };
    let narrow = LoadRequest {
        fields: strings(&["id", "vec"]),
        ..partitions(&["p", "q"])
    };
    w.service.load(&narrow).await.unwrap();
    w.service
        .release_partitions(&on("c"), &strings(&["q"]))
        .await
        .unwrap();
    w.service.load(&refresh).await.unwrap();
    assert_eq!(w.loaded(), Some(strings(&["p"])));
    assert_eq!(w.c().load.as_ref().unwrap().fields.len(), 2);

    w.service.release(&on("c")).await.unwrap();
    let failure = w.service.load(&refresh).await.unwrap_err();
    assert_eq!(failure.code, Code::CollectionNotLoaded, "{failure}");
    assert_eq!(w.loaded(), None);
}

#[tokio::test]
async fn invalid_loads_are_refused() {
    let w = World::new().await;
    w.indexed().await;
    for (load, message) in [
        (
            fields(&["vec"]),
            "load field list [vec] does not contain primary key field id",
        ),
        (
            fields(&["id", "name"]),
            "load field list [id name] does not contain vector field",
        ),
        (
            fields(&["id", "x"]),
            "failed to get field schema by name: fieldName(x) not found in collection c",
        ),
    ] {
        refused(w.service.load(&load).await, message);
    }
    let missing = w.service.load(&partitions(&["x"])).await.unwrap_err();
    assert_eq!(
        (missing.code, &*missing.message),
        (Code::PartitionNotFound, "partition not found[partition=x]")
    );
    assert!(w.calls.take().is_empty());
}

#[tokio::test]
async fn naming_all_fields_means_the_whole_collection() {
    let w = World::new().await;
    w.indexed().await;
    w.service
        .load(&fields(&["name", "vec", "id"]))
        .await
        .unwrap();
    w.service.load(&whole()).await.unwrap();
}

#[tokio::test]
async fn partitions_add_up_and_the_last_release_releases_the_collection() {
    let w = World::new().await;
    w.indexed().await;
    let c = on("c");
    let id = w.c().id;
    w.service.load(&partitions(&["p"])).await.unwrap();
    assert_eq!(w.loaded(), Some(strings(&["p"])));
    w.service.load(&partitions(&["q", "p"])).await.unwrap();
    assert_eq!(w.loaded(), Some(strings(&["p", "q"])));
    assert_eq!(w.state(&["q"]).await, LoadState::Loaded);
    assert_eq!(w.state(&["_default"]).await, LoadState::NotLoaded);
    refused(
        w.service.drop_partition(&c, "p").await,
        "partition cannot be dropped, partition is loaded, please release it first",
    );
    w.service
        .release_partitions(&c, &strings(&["p"]))
        .await
        .unwrap();
    w.service.drop_partition(&c, "p").await.unwrap();
    w.calls.take();
    w.service
        .release_partitions(&c, &strings(&["q"]))
        .await
        .unwrap();
    assert_eq!(w.loaded(), None);
    assert_eq!(w.calls.take(), [format!("release {id}")]);
    w.service
        .release_partitions(&c, &strings(&["q"]))
        .await
        .expect("not loaded is released");
    let missing = w
        .service
        .release_partitions(&c, &strings(&["x"]))
        .await
        .unwrap_err();
    assert_eq!(missing.code, Code::PartitionNotFound);
}

#[tokio::test]
async fn a_loaded_collection_has_all_partitions_until_some_are_released() {
    let w = World::new().await;
    w.indexed().await;
    let c = on("c");
    w.service.load(&partitions(&["p"])).await.unwrap();
    w.service.load(&whole()).await.unwrap();
    assert_eq!(w.loaded(), Some(vec![]), "all");
    w.service.load(&partitions(&["p"])).await.unwrap();
    assert_eq!(w.loaded(), Some(vec![]), "still all");
    refused(
        w.service.drop_partition(&c, "p").await,
        "partition cannot be dropped, partition is loaded, please release it first",
    );
    w.service
        .release_partitions(&c, &strings(&["p"]))
        .await
        .unwrap();
    assert_eq!(w.loaded(), Some(strings(&["_default", "q"])));
    w.service.release(&c).await.unwrap();
    w.service.release(&c).await.expect("not loaded is released");
    assert_eq!(w.loaded(), None);
}

#[tokio::test]
async fn partitions_made_in_a_collection_that_was_loaded_as_a_whole_are_loaded() {
    let w = World::new().await;
    w.indexed().await;
    let c = on("c");
    let release = async |name| {
        let names = strings(&[name]);
        w.service.release_partitions(&c, &names).await.unwrap();
    };
    let create = async |name| w.service.create_partition(&c, name).await.unwrap();
    w.service.load(&whole()).await.unwrap();
    release("p").await;
    create("r").await;
    assert_eq!(w.loaded(), Some(strings(&["_default", "q", "r"])));
    assert_eq!(w.state(&["r"]).await, LoadState::Loaded);
    assert_eq!(w.state(&["p"]).await, LoadState::NotLoaded);
    w.service.load(&partitions(&["p"])).await.unwrap();
    assert_eq!(w.loaded(), Some(vec![]), "all again");

    release("p").await;
    w.service.drop_partition(&c, "p").await.unwrap();
    assert_eq!(w.loaded(), Some(vec![]), "nothing is left out any more");
    create("p").await;
    assert_eq!(w.state(&["p"]).await, LoadState::Loaded);

    w.service.release(&c).await.unwrap();
    w.service.load(&partitions(&["p"])).await.unwrap();
    create("s").await;
    assert_eq!(w.loaded(), Some(strings(&["p"])), "only those named");
}

#[tokio::test]
async fn the_state_of_a_load_follows_the_query_node() {
    let w = World::new().await;
    assert_eq!(
        w.service.load_state(&on("c"), &[]).await,
        Ok(LoadState::NotExist)
    );
    w.indexed().await;
    assert_eq!(w.state(&[]).await, LoadState::NotLoaded);
    assert_eq!(w.state(&["x"]).await, LoadState::NotExist);
    w.service.load(&whole()).await.unwrap();
    let mut steps = Vec::new();
    for (loaded, total) in [(0, 3), (2, 3), (999, 1_000), (3, 3), (0, 0)] {
        *w.queries.progress.lock() = Ok(LoadProgress { loaded, total });
        steps.push(w.state(&[]).await);
    }
    use LoadState::{Loaded, Loading};
    assert_eq!(
        steps,
        [Loading(0), Loading(66), Loading(99), Loaded, Loaded]
    );
    *w.queries.progress.lock() = Err(Failure::new(Code::CollectionNotLoaded, "not yet"));
    assert_eq!(w.state(&["p"]).await, Loading(0));
    *w.queries.progress.lock() = Err(Failure::new(Code::Corrupt, "a file is damaged"));
    let failure = w.service.load_state(&on("c"), &[]).await.unwrap_err();
    assert_eq!(failure.code, Code::Corrupt);
}

#[tokio::test]
async fn a_collection_stays_loaded_after_a_restart() {
    let mut w = World::new().await;
    w.indexed().await;
    w.service
        .create_collection(new("other", schema()))
        .await
        .unwrap();
    w.service.load(&whole()).await.unwrap();
    w.calls.take();
    w.restart().await;
    assert_eq!(w.calls.take(), [format!("load {}", w.c().id)]);
    w.service.release(&on("c")).await.unwrap();
    w.calls.take();
    w.restart().await;
    assert!(w.calls.take().is_empty());
}

#[tokio::test]
async fn partitions_of_a_partition_key_are_not_loaded_one_by_one() {
    let w = World::new().await;
    let mut keyed = schema();
    keyed.fields[2].is_partition_key = true;
    w.service.create_collection(new("c", keyed)).await.unwrap();
    w.index("vec", &[]).await.unwrap();
    refused(
        w.service.load(&partitions(&["_default_0"])).await,
        "disable load partitions if partition key mode is used",
    );
    refused(
        w.service.load(&fields(&["id", "vec"])).await,
        "load field list [id vec] does not contain partition key field name",
    );
}

#[tokio::test]
async fn as_many_replicas_are_loaded_as_there_are_nodes_for() {
    let w = World::new().await;
    w.indexed().await;
    *w.queries.nodes.lock() = vec!["a".into(), "b".into()];
    let load = |replicas| {
        let load = LoadRequest {
            replicas,
            ..whole()
        };
        let service = &w.service;
        async move { service.load(&load).await }
    };
    refused_as(
        Code::ResourceGroupLacksNodes,
        load(3).await,
        "resource group node not enough[rg=__default_resource_group][currentNodeNum=2][expectedNodeNum=3]",
    );
    let replicas = || w.c().load.as_ref().map(|load| load.replicas);
    load(2).await.unwrap();
    assert_eq!(replicas(), Some(2));
    load(0).await.unwrap();
    assert_eq!(replicas(), Some(2), "nobody chose another number");
    load(1).await.unwrap();
    assert_eq!(replicas(), Some(1));
}

#[tokio::test]
async fn properties_change_the_replicas_of_what_is_loaded_and_load_nothing() {
    let w = World::new().await;
    w.indexed().await;
    *w.queries.nodes.lock() = vec!["a".into(), "b".into()];
    let c = on("c");
    let key = "collection.replica.number";
    let replicas = || w.c().load.as_ref().map(|load| load.replicas);
    w.service.load(&partitions(&["p"])).await.unwrap();
    for number in [2_u32, 1] {
        let change = set(key, &number.to_string());
        w.service.alter_collection(&c, &change).await.unwrap();
        assert_eq!(replicas(), Some(number));
        assert_eq!(w.loaded(), Some(strings(&["p"])));
    }

    w.service.release(&c).await.unwrap();
    w.service
        .alter_collection(&c, &set(key, "2"))
        .await
        .unwrap();
    assert_eq!(replicas(), None);
    w.service.load(&whole()).await.unwrap();
    assert_eq!(replicas(), Some(2));
}

#[tokio::test]
async fn replicas_are_in_the_named_groups_and_can_be_transferred() {
    let w = World::new().await;
    w.indexed().await;
    *w.queries.nodes.lock() = ["a", "b", "c", "d"].map(Into::into).to_vec();
    let change = async |change| {
        let change = Some(change);
        w.service
            .change_groups(&ChangeGroupsRequest { change })
            .await
    };
    for name in ["x", "y"] {
        let size = ResourceGroupSize::new(1, 1);
        let create = GroupChange::Create(ResourceGroup::new(name.to_owned(), size));
        change(create.clone()).await.unwrap();
        change(create).await.unwrap();
    }
    let load = |groups: &[&str], replicas| {
        let load = LoadRequest {
            replicas,
            resource_groups: groups.iter().map(|&group| group.to_owned()).collect(),
            ..whole()
        };
        let service = &w.service;
        async move { service.load(&load).await }
    };
    let groups = || w.c().load.clone().unwrap().groups;
    refused_as(
        Code::ResourceGroupNotFound,
        load(&["z"], 1).await,
        "resource group not found[rg=z]",
    );
    refused_as(
        Code::ResourceGroupLacksNodes,
        load(&["x"], 2).await,
        "resource group node not enough[rg=x][currentNodeNum=1][expectedNodeNum=2]",
    );
    refused(
        load(&["x", "y"], 3).await,
        "replica=[3] resource group=[x,y], resource group num can only be 0, 1 or same as replica number",
    );
    refused_as(
        Code::Unsupported,
        load(&["x", "y", "y"], 3).await,
        "the replicas of a collection are all in one resource group, or each in one of its own",
    );
    load(&["x", "y"], 2).await.unwrap();
    assert_eq!(groups(), ["x", "y"]);
    load(&[], 0).await.unwrap();
    assert_eq!(groups(), ["x", "y"], "nobody chose others");

    let transfer = |from: &str, to: &str, collection: Option<CollectionName>| {
        let transfer = TransferRequest {
            from: from.to_owned(),
            to: to.to_owned(),
            count: 1,
            collection,
        };
        let service = &w.service;
        async move { service.transfer(&transfer).await }
    };
    let default = holdfast_meta::DEFAULT_RESOURCE_GROUP;
    transfer("x", default, Some(on("c"))).await.unwrap();
    assert_eq!(groups(), [default, "y"]);
    refused(
        transfer("x", "y", Some(on("c"))).await,
        "num_replica: 1 replicas can't be transferred, x has 0 of the collection: invalid parameter[expected=NumReplica not greater than the number of replica in source resource group][actual=1]",
    );
    transfer("y", default, Some(on("c"))).await.unwrap();
    assert!(groups().is_empty(), "all copies are in the default group");

    transfer(default, "y", None).await.unwrap();
    let size = |name: &str| w.catalog.snapshot().resource_groups().get(name).cloned();
    assert_eq!(size("y"), Ok(ResourceGroupSize::new(2, 2)));
    load(&["y"], 2).await.unwrap();
    let groups = vec![ResourceGroup::new(
        "y".to_owned(),
        ResourceGroupSize::default(),
    )];
    change(GroupChange::Resize(ResourceGroups { groups }))
        .await
        .unwrap();
    refused(
        change(GroupChange::Drop("y".to_owned())).await,
        "some replicas still loaded in resource group[y], release it first: collection c",
    );
    w.service.release(&on("c")).await.unwrap();
    change(GroupChange::Drop("y".to_owned())).await.unwrap();
    assert_eq!(size("y").unwrap_err().code, Code::ResourceGroupNotFound);
}
