//! Drops and other changes whose answers are lost on the way from the coordinator, or of which
//! another proxy hears late.

use std::time::Duration;

use anyhow::ensure;
use holdfast_proto::{
    kv,
    milvus::milvus::{BoolResponse, DescribeCollectionResponse, ListDatabasesResponse},
};
use prost::Message;

use crate::{Client, Context, Done, Layout, Scenario, Shape, rows};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(a_repeated_drop_spares_a_new_collection, separate),
    scenario!(a_repeated_drop_spares_a_new_partition, separate),
    scenario!(a_repeated_alter_spares_later_changes, separate),
    scenario!(a_lagging_proxy_lists_what_was_acknowledged, separate),
];

fn separate() -> Layout {
    Layout::of(&[Shape::Separate])
}

async fn a_repeated_drop_spares_a_new_collection(cx: Context) -> Done {
    let name = || "reused".to_owned();
    let schema = rows::schema(&name(), cx.table()?.spec)
        .encode_to_vec()
        .into();
    let create = request!(CreateCollectionRequest {
        collection_name: name(),
        schema
    });
    let drop = request!(DropCollectionRequest {
        collection_name: name()
    });
    let has = request!(HasCollectionRequest {
        collection_name: name()
    });
    lose_answers(&cx, "Collection", create, drop, has).await
}

async fn a_repeated_drop_spares_a_new_partition(cx: Context) -> Done {
    let client = cx.client()?;
    let name = || "reused".to_owned();
    let table = client.create_plain_table().await?;
    let release = request!(ReleaseCollectionRequest for table {});
    client.change("ReleaseCollection", release).await?;
    let create = request!(CreatePartitionRequest for table { partition_name: name() });
    let drop = request!(DropPartitionRequest for table { partition_name: name() });
    let has = request!(HasPartitionRequest for table { partition_name: name() });
    lose_answers(&cx, "Partition", create, drop, has).await?;
    client.drop_table(&table).await
}

async fn a_repeated_alter_spares_later_changes(cx: Context) -> Done {
    let site = cx.site(0);
    let name = || "reused".to_owned();
    let [changer, other] = [0, 1].map(|at| Client::new(&cx, &site.nodes[at]));
    let coordinators = site
        .nodes
        .iter()
        .filter(|it| it.name.contains("coordinator"));
    let from = Vec::from_iter(coordinators.map(|it| it.machine));
    let to = [changer.node.machine];
    let schema = rows::schema(&name(), cx.table()?.spec)
        .encode_to_vec()
        .into();
    let create = request!(CreateCollectionRequest {
        collection_name: name(),
        schema
    });
    let drop = request!(DropCollectionRequest {
        collection_name: name()
    });
    changer.change("CreateCollection", create.clone()).await?;
    for is_reused in [false, true] {
        let key = "collection.ttl.seconds";
        let alter = request!(AlterCollectionRequest {
            collection_name: name(),
            properties: vec![kv::pair(key, "60")]
        });
        let has_ttl = async || {
            let describe = request!(DescribeCollectionRequest {
                collection_name: name()
            });
            let answer: DescribeCollectionResponse =
                other.call("DescribeCollection", describe).await?;
            anyhow::Ok(kv::get(&answer.properties, key).is_some())
        };
        let meanwhile = async {
            cx.sleep(500..600).await;
            ensure!(has_ttl().await?, "the first attempt has not arrived");
            if is_reused {
                other.change("DropCollection", drop.clone()).await?;
                other.change("CreateCollection", create.clone()).await?;
            } else {
                let undo = request!(AlterCollectionRequest {
                    collection_name: name(),
                    delete_keys: vec![key.to_owned()]
                });
                other.change("AlterCollection", undo).await?;
            }
            cx.sleep(4000..4100).await;
            Ok(())
        };
        let outage = Box::pin(cx.delay(&from, &to, Duration::MAX, meanwhile));
        let (scripted, altered) = tokio::join!(outage, changer.change("AlterCollection", alter));
        scripted?;
        cx.sleep(500..600).await;
        ensure!(!has_ttl().await?, "the change was made twice");
        altered?;
    }
    other.change("DropCollection", drop).await?;
    Ok(())
}

async fn a_lagging_proxy_lists_what_was_acknowledged(cx: Context) -> Done {
    let site = cx.site(0);
    let name = || "brief".to_owned();
    let [changer, other] = [0, 1].map(|at| Client::new(&cx, &site.nodes[at]));
    let is_listed = async || {
        let list = request!(ListDatabasesRequest {});
        let answer: ListDatabasesResponse = other.call("ListDatabases", list).await?;
        anyhow::Ok(answer.db_names.contains(&name()))
    };
    let script = Box::pin(async {
        let create = request!(CreateDatabaseRequest { db_name: name() });
        changer.change("CreateDatabase", create).await?;
        ensure!(is_listed().await?, "a new database is missing");
        let drop = request!(DropDatabaseRequest { db_name: name() });
        changer.change("DropDatabase", drop).await?;
        ensure!(!is_listed().await?, "a dropped database is listed");
        anyhow::Ok(())
    });
    let etcd = [cx.pick(&site.etcd)?.machine];
    let to = [other.node.machine];
    cx.delay(&etcd, &to, Duration::from_millis(400), script)
        .await?;

    let coordinators = site
        .nodes
        .iter()
        .filter(|it| it.name.contains("coordinator"));
    let from = Vec::from_iter(coordinators.map(|it| it.machine));
    let alone = cx.delay(&from, &to, Duration::MAX, Box::pin(is_listed()));
    ensure!(!alone.await?, "the database is back without a coordinator");
    Ok(())
}

/// Loses the answers of two drops. During the first, another client uses the name again.
async fn lose_answers(
    cx: &Context,
    kind: &str,
    create: impl Message + Clone,
    drop: impl Message + Clone,
    has: impl Message + Clone,
) -> Done {
    let site = cx.site(0);
    let [dropper, other] = [0, 1].map(|at| Client::new(cx, &site.nodes[at]));
    let coordinators = site
        .nodes
        .iter()
        .filter(|it| it.name.contains("coordinator"));
    let from = Vec::from_iter(coordinators.map(|it| it.machine));
    let to = [dropper.node.machine];
    let [creates, drops, asks] = ["Create", "Drop", "Has"].map(|verb| format!("{verb}{kind}"));
    let exists = async || {
        let answer: BoolResponse = other.call(&asks, has.clone()).await?;
        anyhow::Ok(answer.value)
    };
    dropper.change(&creates, create.clone()).await?;
    for is_reused in [true, false] {
        let meanwhile = async {
            cx.sleep(500..600).await;
            ensure!(!exists().await?, "the first attempt has not arrived");
            if is_reused {
                other.change(&creates, create.clone()).await?;
            }
            cx.sleep(4000..4100).await;
            Ok(())
        };
        let outage = Box::pin(cx.delay(&from, &to, Duration::MAX, meanwhile));
        let (scripted, dropped) = tokio::join!(outage, dropper.change(&drops, drop.clone()));
        scripted?;
        cx.sleep(500..600).await;
        ensure!(exists().await? == is_reused, "the new one was dropped too");
        dropped?;
    }
    Ok(())
}
