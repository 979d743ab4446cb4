//! Steady clients, and what they notice of a fault. The model checks their answers.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use anyhow::ensure;
use futures::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;

use crate::{
    CallError, Client, Context, Done,
    model::{Outcome, Spec, Table},
    now, rows,
};

pub(super) const SPEC: Spec = Spec {
    shards: 2,
    ..Spec::PLAIN
};
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const READ_INTERVAL: Duration = Duration::from_millis(500);
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What clients have noticed.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The longest time without an acknowledged write. Each write goes to all shards.
    pub(super) write_gap: Duration,
    /// The errors of writes that may or may not have taken effect.
    pub(super) unknown_writes: Vec<String>,
    /// The errors of reads that failed at both proxies.
    pub(super) failed_reads: Vec<String>,
}

/// A writer for each proxy, a reader, and a client that flushes.
pub(super) struct Load {
    cx: Context,
    table: Table,
    clients: Vec<Client>,
    is_running: Cell<bool>,
    /// When the last acknowledged write began and ended.
    last_write: Cell<(Duration, Duration)>,
    seen: RefCell<Seen>,
}

impl Load {
    /// Creates a collection with flushed rows and two replicas.
    pub(super) async fn new(cx: &Context) -> anyhow::Result<Self> {
        let client = cx.client()?;
        let table = client.create_table_with("default", SPEC).await?;
        let request = request!(LoadCollectionRequest for table { replica_number: 2 });
        client.change("LoadCollection", request).await?;
        client.write(&table).await?;
        client.flush(&table).await?;
        let proxies = cx.site(0).with_role("proxy");
        let clients = proxies.iter().map(|proxy| Client {
            patience: READ_TIMEOUT,
            ..Client::new(cx, proxy)
        });
        Ok(Self {
            cx: cx.clone(),
            table,
            clients: clients.collect(),
            is_running: Cell::default(),
            last_write: Cell::default(),
            seen: RefCell::default(),
        })
    }

    /// Runs the clients from a second before a fault until writes succeed after it.
    pub(super) async fn during(&self, fault: LocalBoxFuture<'_, Done>) -> anyhow::Result<Seen> {
        self.is_running.set(true);
        self.last_write.set((now(), now()));
        let script = async {
            self.cx.sleep(1000..1500).await;
            let done = fault.await.and(self.until_a_write_succeeds().await);
            self.cx.history.disturb();
            self.is_running.set(false);
            done
        };
        let writers = join_all(self.clients.iter().map(|client| self.write(client)));
        let (done, ..) = tokio::join!(
            script,
            writers,
            Box::pin(self.read()),
            Box::pin(self.flush())
        );
        self.cx.note(format_args!("{:?}", self.seen.borrow()));
        done.map(|()| self.seen.take())
    }

    /// Waits for the acknowledgement of a write that has not begun yet.
    pub(super) async fn until_a_write_succeeds(&self) -> Done {
        let since = now();
        while self.last_write.get().0 <= since {
            ensure!(now() < since + super::HEALED_WITHIN, "no write succeeds");
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn write(&self, client: &Client) {
        let client = Client {
            patience: WRITE_TIMEOUT,
            ..client.clone()
        };
        self.cx.sleep(0..250).await;
        while self.is_running.get() {
            let keys = [0, 1].map(|shard| {
                let keys = rows::keys_of(0).filter(|key| rows::shard(SPEC, *key) == Some(shard));
                self.cx.pick(keys).expect("each shard has keys")
            });
            let began = now();
            let written = client.write_keys(&self.table, &keys).await;
            self.record(began, written);
            sleep(WRITE_INTERVAL).await;
        }
    }

    fn record(&self, began: Duration, written: Done) {
        let mut seen = self.seen.borrow_mut();
        match written {
            Ok(()) => {
                let (_, last) = self.last_write.replace((began, now()));
                seen.write_gap = seen.write_gap.max(now() - last);
            }
            Err(error) => {
                self.cx.note(&error);
                let call = error.downcast_ref::<CallError>();
                // An open channel connects again within a call, and has sent nothing if that fails.
                let was_sent = !error.to_string().contains("tcp connect error");
                if was_sent && call.is_none_or(|call| call.outcome == Outcome::Unknown) {
                    seen.unknown_writes.push(error.to_string());
                }
            }
        }
    }

    async fn read(&self) {
        while self.is_running.get() {
            let first = self.cx.range(0..2);
            let is_query = self.cx.chance(0.7);
            let read = async |client: &Client| {
                if is_query {
                    client.check_table(&self.table).await
                } else {
                    client.check_count_and_search(&self.table).await
                }
            };
            if read(&self.clients[first]).await.is_err()
                && let Err(error) = read(&self.clients[1 - first]).await
            {
                self.seen.borrow_mut().failed_reads.push(error.to_string());
            }
            sleep(READ_INTERVAL).await;
        }
    }

    async fn flush(&self) {
        let mut due = now() + FLUSH_INTERVAL;
        while self.is_running.get() {
            if now() >= due {
                // A fault may make the flush fail.
                drop(self.clients[self.cx.range(0..2)].flush(&self.table).await);
                due = now() + FLUSH_INTERVAL;
            }
            sleep(READ_INTERVAL).await;
        }
    }
}
