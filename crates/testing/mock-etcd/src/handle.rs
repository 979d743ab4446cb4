//! What a test can do to the server.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::{
    keys, server,
    state::{Snapshot, State},
};

/// The faults to inject. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Faults {
    /// There is no leader: requests are refused, watches end, and no lease expires. Afterwards each
    /// lease has its full time to live again.
    pub unavailable: bool,
    /// How long a request waits. It takes effect even if its client has given up by then.
    pub delay: Duration,
    /// The delay with which watches deliver events.
    pub watch_delay: Duration,
    /// The share of writes that are committed and then answered with a timeout.
    pub lost_replies: f64,
}

/// A handle on the data and the faults of a server. Only [`Self::serve`] needs a runtime.
#[derive(Clone, Debug, Default)]
pub struct MockEtcd {
    pub(crate) state: Arc<Mutex<State>>,
}

impl MockEtcd {
    /// An empty etcd.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Serves until the future is dropped. Serving again is a restart with the same data.
    ///
    /// # Panics
    /// The listener fails.
    pub async fn serve(self, listener: TcpListener) {
        Box::pin(server::serve(self, listener)).await;
    }

    /// The revision of the last change.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.state.lock().data.keys.revision()
    }

    /// The keys with a prefix and their values, in order.
    #[must_use]
    pub fn keys(&self, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let state = self.state.lock();
        let from = state.data.keys.current(prefix.as_bytes(), keys::NO_END);
        from.take_while(|kv| kv.key.starts_with(prefix.as_bytes()))
            .map(|kv| (String::from_utf8_lossy(&kv.key).into(), kv.value.clone()))
            .collect()
    }

    /// Copies the keys, their history and the leases.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.state.lock().data.clone()
    }

    /// Restarts with the data of a snapshot, which closes all connections.
    pub fn restore(&self, snapshot: &Snapshot) {
        let mut state = self.state.lock();
        state.data = snapshot.clone();
        state.restart();
    }

    /// Restarts without data, which closes all connections.
    pub fn wipe(&self) {
        self.restore(&Snapshot::default());
    }

    /// Drops all history before the current revision.
    pub fn compact(&self) {
        let keys = &mut self.state.lock().data.keys;
        // Compaction fails only if this revision is compacted already.
        drop(keys.compact(keys.revision()));
    }

    /// Ends all leases and deletes their keys.
    pub fn expire_leases(&self) {
        self.state.lock().revoke_all();
    }

    /// The faults in force.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.state.lock().faults
    }

    /// Replaces the faults.
    pub fn set_faults(&self, faults: Faults) {
        self.state.lock().set_faults(faults);
    }
}
