//! A member behind a slow link, whose connections break.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use holdfast_meta::MetaStore;
use holdfast_meta_etcd::{EtcdStore, Options, testing::EtcdCluster};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

/// Passes connections on to a member, and delays their bytes.
#[derive(Default)]
struct Relay {
    /// The delay in each direction, in milliseconds.
    delay_ms: AtomicU64,
    /// The task of every connection so far.
    connections: Mutex<Vec<JoinHandle<()>>>,
}

impl Relay {
    async fn serve(self: Arc<Self>, listener: TcpListener, member: String) {
        while let Ok((near, _)) = listener.accept().await {
            let (near_in, near_out) = near.into_split();
            let (far_in, far_out) = TcpStream::connect(&member).await.unwrap().into_split();
            let relay = Arc::clone(&self);
            let passing = async move {
                tokio::join!(relay.pass(near_in, far_out), relay.pass(far_in, near_out));
            };
            self.connections.lock().unwrap().push(tokio::spawn(passing));
        }
    }

    async fn pass(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let read = async move {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut buffer).await {
                let delay = Duration::from_millis(self.delay_ms.load(Ordering::Relaxed));
                drop(queue.send((Instant::now() + delay, buffer[..count].to_vec())));
            }
        };
        let write = async move {
            while let Some((due, bytes)) = queued.recv().await {
                sleep_until(due).await;
                drop(to.write_all(&bytes).await);
            }
        };
        tokio::join!(read, write);
    }

    /// Breaks all connections, and returns how many there have been since the last call.
    fn break_connections(&self) -> usize {
        let connections = std::mem::take(&mut *self.connections.lock().unwrap());
        connections.iter().for_each(JoinHandle::abort);
        connections.len()
    }
}

pub(crate) async fn a_slow_member_is_reached_again_with_few_connections() {
    let etcd = EtcdCluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = Options {
        endpoints: vec![format!("http://{}", listener.local_addr().unwrap())],
        ..etcd.options("slow")
    };
    let relay = Arc::new(Relay::default());
    let member = etcd.endpoint(0).replace("http://", "");
    tokio::spawn(Arc::clone(&relay).serve(listener, member));
    let store = EtcdStore::connect(options).await.unwrap();

    // A round trip then takes longer than the default limits of reads and of connecting.
    relay.delay_ms.store(550, Ordering::Relaxed);
    relay.break_connections();
    // Each caller gives up, and starts again, sooner than a connection can be made.
    let impatient = async || {
        while !matches!(
            timeout(Duration::from_secs(2), store.range("")).await,
            Ok(Ok(_))
        ) {}
    };
    let callers = join_all((0..20).map(|_| impatient()));
    timeout(Duration::from_secs(60), callers).await.unwrap();
    let connections = relay.break_connections();
    assert!(connections <= 5, "{connections}");
}
