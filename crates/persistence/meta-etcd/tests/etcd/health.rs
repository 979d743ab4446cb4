//! The health of the members, and members that the settings do not name.

use holdfast_meta::MetaStore;
use holdfast_meta_etcd::{
    EtcdStore, Options,
    health::MemberState::{self, Down, Ok as Works, Unknown},
    testing::{EtcdCluster, wait_for},
};

/// Connects with the address of only one member.
async fn connect(etcd: &EtcdCluster, address: String) -> EtcdStore {
    let options = Options {
        endpoints: vec![address],
        ..etcd.options("health")
    };
    EtcdStore::connect(options).await.unwrap()
}

async fn until_states(store: &EtcdStore, expected: [MemberState; 3]) {
    wait_for("the members have these states", || async {
        let members = store.health().await.ok()?;
        members.iter().map(|it| it.state).eq(expected).then_some(())
    })
    .await;
}

pub(crate) async fn a_dead_member_is_seen_and_the_others_are_learned() {
    let mut etcd = EtcdCluster::start(3).await;
    let store = connect(&etcd, etcd.endpoint(0)).await;
    until_states(&store, [Works; 3]).await;
    etcd.kill(0);
    until_states(&store, [Down, Works, Works]).await;
    store.get("key").await.unwrap();
    etcd.start_again(0);
    until_states(&store, [Works; 3]).await;
    etcd.pause(2);
    until_states(&store, [Works, Works, Down]).await;
}

pub(crate) async fn members_behind_another_address_are_not_called_down() {
    let etcd = EtcdCluster::start(3).await;
    let alias = etcd.endpoint(0).replace("127.0.0.1", "localhost");
    until_states(&connect(&etcd, alias).await, [Works, Unknown, Unknown]).await;
}
