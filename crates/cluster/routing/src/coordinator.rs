//! Routes calls to the active coordinator, and answers them in the process that may become it.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{FutureExt, future::BoxFuture};
use holdfast_members::{CoordinatorWatch, Members};
use holdfast_node_api::{
    Coordinator, NodeClients,
    coordinator::{
        AddFunction, AlterParams, CollectionName, CompactionProgress, CreateCollection,
        CreateIndex, FlushReport, FunctionChange, GroupChange, IndexProgress, Load, LoadState,
        Params, Relocation, Statistics, StoredSegment, Transfer,
    },
};
use holdfast_types::{
    Code, Failure, FieldSchema, Timestamp,
    backup::{BackupJob, BackupJobRequest, BackupTask},
};
use parking_lot::RwLock;
use tokio::time::{Instant, timeout};

use crate::retry::{Retries, RetryTimeout};

/// A coordinator that is there and fails a call again after this time lacks something that it needs.
/// No take-over helps then, and the client should learn the cause before it gives up.
const REFUSED_FOR_MAX: Duration = Duration::from_secs(2);
/// Time for a coordinator to show that it is there.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Whether a call may be sent again when the outcome of the first try is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeat {
    /// Repeating the call succeeds, or changes nothing.
    Safe,
    /// A repeated call would fail, or do more than was asked.
    Unsafe,
}

/// A call to a coordinator.
type Call<'c, T> =
    dyn Fn(Arc<dyn Coordinator>) -> BoxFuture<'c, Result<T, Failure>> + Send + Sync + 'c;

/// The coordinator of this process, while it is the active one. Otherwise every call fails with
/// `NotOwner`.
#[derive(Default)]
pub struct LocalCoordinator(RwLock<Option<Arc<dyn Coordinator>>>);

impl LocalCoordinator {
    /// Sets the coordinator that answers calls; `None` when this process is not active any more.
    pub fn set(&self, active: Option<Arc<dyn Coordinator>>) {
        *self.0.write() = active;
    }

    async fn ask<T>(&self, _: Repeat, call: &Call<'_, T>) -> Result<T, Failure> {
        let active = self.0.read().clone();
        let active = active.ok_or_else(|| {
            Failure::new(Code::NotOwner, "this coordinator is not the active one")
        })?;
        call(active).await
    }
}

/// Sends each call to whichever coordinator is active.
pub struct CoordinatorRouter {
    members: Members,
    active: CoordinatorWatch,
    clients: Arc<dyn NodeClients>,
    retry_timeout: RetryTimeout,
}

impl CoordinatorRouter {
    /// A router over these members.
    #[must_use]
    pub fn new(
        members: Members,
        active: CoordinatorWatch,
        clients: Arc<dyn NodeClients>,
        retry_timeout: RetryTimeout,
    ) -> Self {
        Self {
            members,
            active,
            clients,
            retry_timeout,
        }
    }

    fn active_coordinator(&self) -> Result<Arc<dyn Coordinator>, Failure> {
        let none = |why: &str| Failure::new(Code::NotOwner, why);
        let active = self.active.now();
        let active = active.ok_or_else(|| {
            none("no coordinator is active: start a process with that role if there is none")
        })?;
        let member = self.members.named(&active.node);
        let member = member.ok_or_else(|| {
            none("the active coordinator has failed, and no other has taken over yet")
        })?;
        Ok(self.clients.coordinator(&member.address))
    }

    /// Whether the active coordinator answers.
    async fn is_there(&self) -> bool {
        let Ok(coordinator) = self.active_coordinator() else {
            return false;
        };
        let answer = timeout(ANSWER_MAX, coordinator.timestamp()).await;
        matches!(answer, Ok(Ok(_)))
    }

    async fn ask<T>(&self, repeat: Repeat, call: &Call<'_, T>) -> Result<T, Failure> {
        let mut retries = Retries::new(self.retry_timeout);
        let (mut members, mut active) = (self.members.clone(), self.active.clone());
        // The coordinator that failed the last try although it was there, and when its first try began.
        let mut refusing = None;
        loop {
            members.mark_seen();
            active.mark_seen();
            let (asked, began) = (self.active.now(), Instant::now());
            let answer = match self.active_coordinator() {
                Ok(coordinator) => call(coordinator).await,
                Err(none) => Err(none),
            };
            let failure = match answer {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let is_transient = match failure.code {
                Code::NotOwner | Code::Unavailable => true,
                Code::OutcomeUnknown => repeat == Repeat::Safe,
                _ => false,
            };
            if !is_transient {
                return Err(retries.final_failure(failure));
            }
            let is_refused = failure.code == Code::Unavailable
                && self.active.now() == asked
                && self.is_there().await;
            match &refusing {
                _ if !is_refused => refusing = None,
                Some((same, since)) if *same == asked => {
                    if Instant::now().duration_since(*since) >= REFUSED_FOR_MAX {
                        return Err(retries.final_failure(failure));
                    }
                }
                _ => refusing = Some((asked, began)),
            }
            let change = async {
                tokio::select! {
                    () = members.changed() => {}
                    () = active.changed() => {}
                }
            };
            retries.wait(failure, change).await?;
        }
    }
}

/// Implements every call of a coordinator by `ask`, with whether it may be repeated.
macro_rules! forward {
    ($this:ty: $($repeat:ident $call:ident($($arg:ident: $kind:ty),*) -> $answer:ty;)*) => {
        #[async_trait]
        impl Coordinator for $this {
            $(async fn $call(&self, $($arg: $kind),*) -> Result<$answer, Failure> {
                self.ask(Repeat::$repeat, &|coordinator| {
                    $(let $arg = Clone::clone(&$arg);)*
                    async move { coordinator.$call($($arg),*).await }.boxed()
                })
                .await
            })*
        }
    };
}

macro_rules! forward_all {
    ($($this:ty),*) => {
        $(forward! {
            $this:
            Unsafe create_database(name: &str, properties: Params) -> ();
            Safe alter_database(name: &str, change: AlterParams) -> ();
            Unsafe drop_database(name: &str) -> ();
            Safe create_collection(create: CreateCollection) -> ();
            Safe drop_collection(name: &CollectionName) -> ();
            Unsafe rename_collection(name: &CollectionName, to: &CollectionName) -> ();
            Safe alter_collection(name: &CollectionName, change: AlterParams) -> ();
            Safe alter_field(name: &CollectionName, field: &str, change: AlterParams) -> ();
            Unsafe add_field(name: &CollectionName, field: FieldSchema) -> ();
            Unsafe drop_field(name: &CollectionName, field: &str) -> ();
            Unsafe add_function(add: AddFunction) -> ();
            Unsafe drop_function(name: &CollectionName, function: &str) -> ();
            Unsafe change_functions(name: &CollectionName, change: FunctionChange) -> ();
            Safe truncate_collection(name: &CollectionName) -> ();
            Safe create_partition(name: &CollectionName, partition: &str) -> ();
            Safe drop_partition(name: &CollectionName, partition: &str) -> ();
            Unsafe create_alias(name: &CollectionName, alias: &str) -> ();
            Safe alter_alias(name: &CollectionName, alias: &str) -> ();
            Unsafe drop_alias(database: &str, alias: &str) -> ();
            Safe create_index(create: CreateIndex) -> ();
            Safe alter_index(name: &CollectionName, index: &str, change: AlterParams) -> ();
            Safe drop_index(name: &CollectionName, field: &str, index: &str) -> ();
            Safe index_progress(name: &CollectionName, until: Option<Timestamp>) -> Vec<IndexProgress>;
            Safe load(name: &CollectionName, load: Load) -> ();
            Safe release(name: &CollectionName) -> ();
            Safe release_partitions(name: &CollectionName, partitions: &[String]) -> ();
            Safe load_state(name: &CollectionName, partitions: &[String]) -> LoadState;
            Safe change_groups(change: GroupChange) -> ();
            Unsafe transfer(transfer: Transfer) -> ();
            Unsafe relocate(name: &CollectionName, what: Relocation) -> ();
            Safe flush(name: &CollectionName) -> FlushReport;
            Unsafe compact(name: &CollectionName, force: bool) -> i64;
            Safe compaction_progress(id: i64) -> CompactionProgress;
            Safe compactions(name: &CollectionName) -> CompactionProgress;
            Safe stored_segments(name: &CollectionName) -> Vec<StoredSegment>;
            Safe statistics(name: &CollectionName, partition: Option<&str>) -> Statistics;
            Safe timestamp() -> Timestamp;
            Safe start_backup_task(task: BackupTask) -> BackupJob;
            Safe backup_job(request: BackupJobRequest) -> BackupJob;
        })*
    };
}

forward_all!(LocalCoordinator, CoordinatorRouter);
