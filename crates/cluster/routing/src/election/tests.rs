//! Two processes in an election over one store, in paused time.

use holdfast_members::{Member, MemberRole};
use holdfast_meta::{MemoryStore, MetaStore};
use holdfast_node_api::{QueryNode, StreamNode, Worker};

use tokio::{sync::watch, task::JoinHandle, time::Instant};

use super::*;
use crate::{CoordinatorRouter, RetryTimeout};

const TTL: Duration = Duration::from_secs(30);

/// Clients of coordinators. Those in the list of dead addresses are unreachable.
struct Clients {
    dead: watch::Receiver<Vec<String>>,
    members: Members,
    active: CoordinatorWatch,
}

impl NodeClients for Clients {
    fn coordinator(&self, address: &str) -> Arc<dyn Coordinator> {
        if self.dead.borrow().iter().any(|dead| dead == address) {
            // A route without members fails every call with `Unavailable`.
            let nobody = Members::from_watch(watch::channel([].into()).1);
            let patience = RetryTimeout(Duration::ZERO);
            let reach = Arc::new(Self {
                dead: self.dead.clone(),
                members: nobody.clone(),
                active: self.active.clone(),
            });
            return Arc::new(CoordinatorRouter::new(
                nobody,
                self.active.clone(),
                reach,
                patience,
            ));
        }
        assert!(self.members.now().iter().any(|m| &*m.address == address));
        // This coordinator replies that it is not active, which still shows that it is alive.
        Arc::new(LocalCoordinator::default())
    }
    fn stream_node(&self, _: &str) -> Arc<dyn StreamNode> {
        unreachable!("only coordinators are called")
    }
    fn query_node(&self, _: &str) -> Arc<dyn QueryNode> {
        unreachable!("only coordinators are called")
    }
    fn worker(&self, _: &str) -> Arc<dyn Worker> {
        unreachable!("only coordinators are called")
    }
}

struct World {
    store: Arc<MemoryStore>,
    shutdown: Shutdown,
    active: CoordinatorWatch,
    members: Members,
    _list: watch::Sender<Arc<[Member]>>,
    dead: watch::Sender<Vec<String>>,
}

impl World {
    async fn new() -> Self {
        let store = Arc::new(MemoryStore::new());
        let shutdown = Shutdown::new();
        let meta = Arc::clone(&store) as Arc<dyn MetaStore>;
        let active = CoordinatorWatch::follow(meta, &shutdown).await.unwrap();
        let member = |node: &str| Member {
            node: node.into(),
            incarnation: 1,
            zone: "z".into(),
            roles: vec![MemberRole::Coordinator],
            address: node.into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            connectivity: None,
            version: "".into(),
            memory_budget: 0,
            format_level: holdfast_meta::FormatLevel::NEWEST.number(),
        };
        let (list, members) = watch::channel([member("a"), member("b")].into());
        Self {
            store,
            shutdown,
            active,
            members: Members::from_watch(members),
            _list: list,
            dead: watch::Sender::default(),
        }
    }

    fn election(&self, node: &str, shutdown: &Shutdown) -> JoinHandle<()> {
        let election = ElectionParticipant {
            store: Arc::clone(&self.store),
            ttl: TTL,
            me: ActiveCoordinator {
                node: node.into(),
                incarnation: 1,
            },
            active: self.active.clone(),
            members: self.members.clone(),
            reach: Arc::new(Clients {
                dead: self.dead.subscribe(),
                members: self.members.clone(),
                active: self.active.clone(),
            }),
            open: Box::new(|_| {
                Box::pin(async {
                    Ok(Arc::new(LocalCoordinator::default()) as Arc<dyn Coordinator>)
                })
            }),
        };
        let shutdown = shutdown.clone();
        tokio::spawn(async move { election.run(&LocalCoordinator::default(), &shutdown).await })
    }

    /// Waits until this node is active. Returns how long that took.
    async fn becomes_active(&self, node: &str) -> Duration {
        let began = Instant::now();
        let mut active = self.active.clone();
        let becomes_active = async {
            while active.now().is_none_or(|active| &*active.node != node) {
                active.changed().await;
            }
        };
        let becomes_active = tokio::time::timeout(TTL * 4, becomes_active).await;
        becomes_active.unwrap_or_else(|_| panic!("{node} does not become active"));
        began.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_coordinator_is_replaced_long_before_its_session_ends() {
    let world = World::new().await;
    let first = world.election("a", &world.shutdown);
    world.becomes_active("a").await;
    let _second = world.election("b", &world.shutdown);
    // While the active coordinator answers, it is not replaced.
    let other = tokio::time::timeout(TTL * 2, world.becomes_active("b")).await;
    assert!(other.is_err());
    first.abort();
    world.dead.send_replace(vec!["a".to_owned()]);
    let took = world.becomes_active("b").await;
    assert!(took < TTL / 10, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn one_that_stops_hands_over_at_once() {
    let world = World::new().await;
    let stopping = world.shutdown.child();
    let first = world.election("a", &stopping);
    world.becomes_active("a").await;
    let _second = world.election("b", &world.shutdown);
    stopping.trigger();
    let took = world.becomes_active("b").await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    first.await.unwrap();
}
