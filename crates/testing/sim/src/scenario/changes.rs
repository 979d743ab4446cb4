//! Schema changes that must be ordered against rows, or take effect once, while a link is down.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::ensure;
use holdfast_proto::{
    kv,
    milvus::milvus::{BoolResponse, DescribeResourceGroupResponse, HasNamespaceResponse},
};
use holdfast_sim_os::Machine;
use holdfast_types::Timestamp;

use crate::{
    Client,
    ConsistencyLevel::{Session, Strong},
    Context, Done, Layout, Scenario, Shape,
    model::{Namespaces, Spec},
    rows,
};

pub(super) const SCENARIOS: &[Scenario] = &[
    scenario!(a_drop_comes_after_the_rows_of_a_silent_owner, one_channel),
    scenario!(only_a_drop_without_a_window_needs_no_owner, one_channel),
    scenario!(a_repeated_truncate_spares_later_rows, one_channel),
    scenario!(a_repeated_transfer_moves_one_node, one_channel),
    scenario!(a_lagging_proxy_finds_no_former_namespace, one_channel),
];

const ALIAS: &str = "current";

fn one_channel() -> Layout {
    let mut layout = Layout::of(&[Shape::Separate]);
    layout.settings.set("channels", 1);
    layout.settings.set("recovery.window", "1day");
    layout
}

fn machines(cx: &Context, role: &str) -> Vec<Machine> {
    let nodes = cx.site(0).with_role(role);
    nodes.iter().map(|node| node.machine).collect()
}

/// The channel's timestamps are ahead of the coordinator's clock.
async fn a_drop_comes_after_the_rows_of_a_silent_owner(cx: Context) -> Done {
    let client = cx.client()?;
    let table = client.create_plain_table().await?;
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    let ahead = |ms: u64| Timestamp::from_unix_ms(now_ms + ms);
    for (key, ts) in [(1, ahead(4000)), (2, ahead(4800))] {
        // A read pushes later writes above its timestamp.
        let read = request!(QueryRequest for table {
            expr: "serial > 0".to_owned(),
            consistency_level: Session.into(),
            guarantee_timestamp: ts.0,
        });
        client.call::<()>("Query", read).await?;
        client.write_keys(&table, &[key]).await?;
    }
    let owners = machines(&cx, "stream-node");
    let coordinators = machines(&cx, "coordinator");
    let silence = cx.cut(&owners, &coordinators, cx.sleep(2000..2100));
    let ((), dropped) = tokio::join!(silence, client.drop_table(&table));
    dropped?;
    cx.sleep(4000..4100).await;
    let between = format!("{}@{}", table.name(), ahead(4400).to_utc());
    let found = client.read_all(&table.database, &between, Strong).await?;
    let keys: Vec<i64> = found.iter().map(|row| row.key).collect();
    ensure!(keys == [1], "the moment between the writes has {keys:?}");
    Ok(())
}

async fn only_a_drop_without_a_window_needs_no_owner(cx: Context) -> Done {
    let mut client = cx.client()?;
    client.patience = Duration::from_secs(40);
    let table = client.create_plain_table().await?;
    let exists = async || {
        let request = request!(HasCollectionRequest for table {});
        let answer: BoolResponse = client.call("HasCollection", request).await?;
        anyhow::Ok(answer.value)
    };
    let nodes = cx.site(0).with_role("stream-node");
    for node in &nodes {
        node.kill();
    }
    let refused = client.drop_table(&table).await;
    ensure!(
        refused.is_err_and(|error| error.to_string().contains("recovery.window")),
        "the drop was not refused with its remedy"
    );
    ensure!(exists().await?, "a refused drop has taken effect");
    let request = request!(AlterCollectionRequest for table {
        properties: vec![kv::pair("recovery.window", "0s")],
    });
    client.change("AlterCollection", request).await?;
    // The channel comes back only after the drop, as if the collection had kept it down.
    let recovery = async {
        let is_gone = async || {
            ensure!(!exists().await?, "the collection is not dropped");
            Ok(())
        };
        let gone = cx.retry(Duration::from_secs(10), is_gone).await;
        for node in &nodes {
            node.start();
        }
        gone
    };
    let (dropped, gone) = tokio::join!(client.drop_table(&table), Box::pin(recovery));
    gone.and(dropped)
}

/// The coordinator dies when the truncate is logged, and the name moves before the repeat.
async fn a_repeated_truncate_spares_later_rows(cx: Context) -> Done {
    let site = cx.site(0);
    let [changer, other] = [0, 1].map(|at| Client::new(&cx, &site.nodes[at]));
    let first = other.create_plain_table().await?;
    let second = other.create_plain_table().await?;
    other.write_keys(&first, &[1]).await?;
    other.write_keys(&second, &[1]).await?;
    // The model does not follow a truncate through an alias.
    first.is_retired.set(true);
    let request = request!(CreateAliasRequest for first { alias: ALIAS.to_owned() });
    changer.change("CreateAlias", request).await?;
    let keys = async || {
        let found = other.read_all("default", &first.name(), Strong).await?;
        anyhow::Ok(Vec::from_iter(found.iter().map(|row| row.key)))
    };
    let crash = async {
        cx.sleep(300..400).await;
        ensure!(keys().await?.is_empty(), "the truncate has not arrived");
        other.write_keys(&first, &[2]).await?;
        for node in site.with_role("coordinator") {
            node.kill();
            node.start();
        }
        Ok(())
    };
    let owners = machines(&cx, "stream-node");
    let coordinators = machines(&cx, "coordinator");
    let meanwhile = async {
        cx.delay(&owners, &coordinators, Duration::MAX, Box::pin(crash))
            .await?;
        let request = request!(AlterAliasRequest for second { alias: ALIAS.to_owned() });
        Done::Ok(other.change("AlterAlias", request).await?)
    };
    let to = [changer.node.machine];
    let outage = cx.delay(&coordinators, &to, Duration::MAX, Box::pin(meanwhile));
    let request = request!(TruncateCollectionRequest {
        collection_name: ALIAS.to_owned()
    });
    let truncating = changer.call::<()>("TruncateCollection", request);
    let (scripted, truncated) = tokio::join!(outage, truncating);
    scripted?;
    truncated?;
    ensure!(keys().await? == [2], "the truncate was made twice");
    other.check_table(&second).await
}

async fn a_repeated_transfer_moves_one_node(cx: Context) -> Done {
    let client = cx.client()?;
    let group = || "reserved".to_owned();
    let request = request!(CreateResourceGroupRequest {
        resource_group: group()
    });
    client.change("CreateResourceGroup", request).await?;
    let request = request!(TransferNodeRequest {
        source_resource_group: "__default_resource_group".to_owned(),
        target_resource_group: group(),
        num_node: 1,
    });
    let from = machines(&cx, "coordinator");
    let to = [client.node.machine];
    let outage = cx.delay(&from, &to, Duration::MAX, cx.sleep(4500..4600));
    let ((), transferred) = tokio::join!(outage, client.change("TransferNode", request));
    transferred?;
    let request = request!(DescribeResourceGroupRequest {
        resource_group: group()
    });
    let answer: DescribeResourceGroupResponse =
        client.call("DescribeResourceGroup", request).await?;
    let nodes = answer.resource_group.map(|it| it.capacity);
    ensure!(nodes == Some(1), "the group has {nodes:?} nodes");
    client.empty_groups().await
}

async fn a_lagging_proxy_finds_no_former_namespace(cx: Context) -> Done {
    let site = cx.site(0);
    let [changer, lagging] = [0, 1].map(|at| Client::new(&cx, &site.nodes[at]));
    let spec = Spec {
        namespaces: Namespaces::Spread,
        ..Spec::PLAIN
    };
    let first = changer.create_table_with("default", spec).await?;
    let second = changer.create_table_with("default", spec).await?;
    changer.write_keys(&first, &rows::keys_in(1, [1])).await?;
    let request = request!(CreateAliasRequest for first { alias: ALIAS.to_owned() });
    lagging.change("CreateAlias", request).await?;
    let has_namespace = async || {
        let request = request!(HasNamespaceRequest {
            collection_name: ALIAS.to_owned(),
            namespace_name: rows::namespace_name(1).unwrap_or_default(),
        });
        let answer: HasNamespaceResponse = lagging.call("HasNamespace", request).await?;
        anyhow::Ok(answer.value)
    };
    ensure!(has_namespace().await?, "the namespace is missing");
    let script = Box::pin(async {
        let request = request!(AlterAliasRequest for second { alias: ALIAS.to_owned() });
        changer.change("AlterAlias", request).await?;
        ensure!(!has_namespace().await?, "the former collection was read");
        Ok(())
    });
    let etcd = [cx.pick(&site.etcd)?.machine];
    let to = [lagging.node.machine];
    cx.delay(&etcd, &to, Duration::from_millis(1500), script)
        .await
}
