//! Counts the calls of every object store of a process, and knows which stores fail and why.
//!
//! | module   | responsibility                                          |
//! |----------|---------------------------------------------------------|
//! | `layer`  | the wrapper that every call of a store passes           |
//! | `health` | decides from the results of calls whether a store fails |
//!
//! A store that the server depends on is **watched**: it is probed while it is idle, and its failure is
//! reported. Any other location is only counted, because its failure concerns only the user who named it.

mod health;
mod layer;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt, io,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use holdfast_types::{Code, root_cause};
use metrics::{counter, gauge, histogram};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::health::Operation;
use self::{health::Health, layer::Monitored};
use crate::{error::io_cause, permissions, store::NO_SUCH_OBJECT};

/// Time between two updates of the metrics and the log.
const PUBLISH_EVERY: Duration = Duration::from_secs(1);
/// A store that has not answered for this long is probed. On S3, that costs $0.10 a month.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Time between two probes of a store that fails.
const FAILING_PROBE_EVERY: Duration = Duration::from_secs(2);
/// A store that takes longer to answer a probe counts as failing.
const PROBE_MAX: Duration = Duration::from_secs(8);
/// How long a location without clients is remembered, because it may be about to be watched.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// What a store is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It has the server's own objects.
    Store,
    /// It has a second bucket, backups, a witness or files to import.
    Location,
}

/// Where a store has its objects.
#[derive(Clone, Copy, Debug)]
pub enum Medium {
    /// In a folder.
    Folder,
    /// In a bucket. The function names the cause of an error of its client, or returns `None` if the
    /// error concerns only one object.
    Bucket(fn(&object_store::Error) -> Option<Cause>),
}

/// Why a store fails, in few enough kinds for a label of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// No connection can be made.
    Unreachable,
    /// The store does not answer in time.
    Timeout,
    /// The store is overloaded, or has an internal error.
    Busy,
    /// The bucket does not exist.
    NoBucket,
    /// The store's certificate is not trusted.
    Certificate,
    /// The credentials are missing or wrong.
    Credentials,
    /// A permission is missing.
    Denied,
    /// The disk or its quota is full.
    Full,
    /// Any other error.
    Other,
}

impl Cause {
    /// The name in metrics and in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::Busy => "busy",
            Self::NoBucket => "no_bucket",
            Self::Certificate => "certificate",
            Self::Credentials => "credentials",
            Self::Denied => "denied",
            Self::Full => "full",
            Self::Other => "other",
        }
    }
}

/// Why a call of a store has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The kind of failure.
    pub cause: Cause,
    /// The error, with its remedy if one is known.
    pub problem: String,
}

/// The monitors of all stores of a process. Clones share them, and all values compare as equal.
#[derive(Clone, Default)]
pub struct Monitors(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    stores: BTreeMap<String, Entry>,
    watched_locations: BTreeSet<String>,
}

struct Entry {
    monitor: Arc<Monitor>,
    /// The client that was opened last, without the wrapper. Probes use it.
    client: Arc<dyn ObjectStore>,
    opened: Instant,
    /// When the last probe ended. `None` while one is running.
    probed: Option<Instant>,
    /// The cause that the metrics show.
    published: Option<Cause>,
}

impl Monitors {
    /// Wraps a client of the store with this name, so that all its calls are monitored.
    #[must_use]
    pub fn wrap(
        &self,
        name: &str,
        purpose: Purpose,
        medium: Medium,
        client: Arc<dyn ObjectStore>,
    ) -> Arc<dyn ObjectStore> {
        self.register(name, purpose, medium, &client).wrap(client)
    }

    /// Returns the monitor of a store, which is the same for all its clients.
    pub(crate) fn register(
        &self,
        name: &str,
        purpose: Purpose,
        medium: Medium,
        client: &Arc<dyn ObjectStore>,
    ) -> Arc<Monitor> {
        let now = Instant::now();
        let mut registry = self.0.lock();
        let entry = registry.stores.entry(key(name)).or_insert_with(|| Entry {
            monitor: Arc::new(Monitor {
                purpose,
                medium,
                health: Mutex::default(),
            }),
            client: Arc::clone(client),
            opened: now,
            probed: Some(now),
            published: None,
        });
        entry.client = Arc::clone(client);
        entry.opened = now;
        Arc::clone(&entry.monitor)
    }

    /// Sets the locations that are watched, in addition to the server's own stores.
    pub fn watch_locations<'n>(&self, names: impl IntoIterator<Item = &'n str>) {
        self.0.lock().watched_locations = names.into_iter().map(key).collect();
    }

    /// The watched stores that fail now, by name.
    #[must_use]
    pub fn failing(&self) -> BTreeMap<String, Fault> {
        let registry = self.0.lock();
        let mut failing = BTreeMap::new();
        for (name, entry) in &registry.stores {
            if entry.is_watched(name, &registry.watched_locations)
                && let Some(fault) = entry.monitor.fault()
            {
                failing.insert(name.clone(), fault);
            }
        }
        failing
    }

    /// Probes the watched stores, and shows their failures in the metrics and in the log, until it
    /// is dropped.
    pub async fn run(&self) -> ! {
        let mut probes = FuturesUnordered::new();
        loop {
            self.publish();
            for (name, monitor, client) in self.begin_probes() {
                probes.push(async move {
                    monitor.probe(&*client).await;
                    if let Some(entry) = self.0.lock().stores.get_mut(&name) {
                        entry.probed = Some(Instant::now());
                    }
                });
            }
            let mut pause = pin!(sleep(PUBLISH_EVERY));
            loop {
                tokio::select! {
                    biased;
                    () = &mut pause => break,
                    Some(()) = probes.next() => {}
                }
            }
        }
    }

    /// Returns the stores whose probe is due, and marks it as running.
    fn begin_probes(&self) -> Vec<(String, Arc<Monitor>, Arc<dyn ObjectStore>)> {
        let registry = &mut *self.0.lock();
        let mut due = Vec::new();
        for (name, entry) in &mut registry.stores {
            if entry.is_watched(name, &registry.watched_locations) && entry.is_probe_due() {
                entry.probed = None;
                let monitor = Arc::clone(&entry.monitor);
                due.push((name.clone(), monitor, Arc::clone(&entry.client)));
            }
        }
        due
    }

    /// Updates the metrics and the log, and forgets the locations that are no longer used.
    fn publish(&self) {
        let registry = &mut *self.0.lock();
        let mut is_store_failing = false;
        registry.stores.retain(|name, entry| {
            let is_watched = entry.is_watched(name, &registry.watched_locations);
            let fault = entry.monitor.fault().filter(|_| is_watched);
            is_store_failing |= fault.is_some() && entry.monitor.purpose == Purpose::Store;
            entry.publish(name, fault.as_ref());
            let has_clients = Arc::strong_count(&entry.monitor) > 1;
            is_watched || has_clients || entry.opened.elapsed() < REMEMBERED_FOR
        });
        // Commands of earlier releases read the series without labels.
        gauge!("holdfast_storage_failing").set(u8::from(is_store_failing));
    }
}

impl fmt::Debug for Monitors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Monitors")
    }
}

impl PartialEq for Monitors {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A slash at the end of a location makes no difference.
fn key(name: &str) -> String {
    name.trim_end_matches('/').to_owned()
}

impl Entry {
    fn is_watched(&self, name: &str, watched_locations: &BTreeSet<String>) -> bool {
        self.monitor.purpose == Purpose::Store || watched_locations.contains(name)
    }

    fn is_probe_due(&self) -> bool {
        let Some(probed) = self.probed else {
            return false;
        };
        if self.monitor.fault().is_some() {
            return probed.elapsed() >= FAILING_PROBE_EVERY;
        }
        let answered = self.monitor.health.lock().answered();
        answered.map_or(probed, |at| at.max(probed)).elapsed() >= IDLE_MAX
    }

    fn publish(&mut self, store: &str, fault: Option<&Fault>) {
        let cause = fault.map(|it| it.cause);
        let before = std::mem::replace(&mut self.published, cause);
        if before == cause {
            return;
        }
        for (cause, value) in [(before, 0), (cause, 1)] {
            if let Some(cause) = cause {
                gauge!("holdfast_storage_failing", "store" => store.to_owned(), "cause" => cause.name())
                    .set(value);
            }
        }
        match fault {
            Some(Fault { problem, .. }) => tracing::warn!(store, problem, "an object store fails"),
            None => tracing::info!(store, "an object store has stopped failing"),
        }
    }
}

/// Counts the calls of one store, and remembers their failures.
#[derive(Debug)]
pub(crate) struct Monitor {
    purpose: Purpose,
    medium: Medium,
    health: Mutex<Health>,
}

impl Monitor {
    /// Wraps a client of this store.
    pub(crate) fn wrap(self: Arc<Self>, client: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        Arc::new(Monitored::new(client, self))
    }

    fn fault(&self) -> Option<Fault> {
        self.health.lock().fault(Instant::now()).cloned()
    }

    /// Asks for an object that does not exist. It is a `GET`, because the answer to a `HEAD` has no body
    /// that would tell a missing bucket from a missing object.
    async fn probe(&self, client: &dyn ObjectStore) {
        let started = Instant::now();
        let name = Path::from(NO_SUCH_OBJECT);
        let mut asking = pin!(client.get(&name));
        if let Ok(answer) = timeout(PROBE_MAX, &mut asking).await {
            return self.note(Operation::Get, started, answer.as_ref().err());
        }
        let fault = Fault {
            cause: Cause::Timeout,
            problem: format!("it did not answer within {PROBE_MAX:?}"),
        };
        self.note_fault(Operation::Get, started, Some(fault));
        // A call of a hanging file system can't be cancelled, and each would keep a thread.
        if matches!(self.medium, Medium::Folder) {
            drop(asking.await);
        }
    }

    /// Records a call that has ended now.
    fn note(&self, operation: Operation, started: Instant, error: Option<&object_store::Error>) {
        let fault = error.and_then(|error| self.fault_of(error));
        self.note_fault(operation, started, fault);
    }

    /// Records a call that has ended now, and has failed if it has a `fault`.
    pub(crate) fn note_fault(&self, operation: Operation, started: Instant, fault: Option<Fault>) {
        let cause = fault.as_ref().map(|it| it.cause);
        let result = match cause {
            None => "ok",
            Some(Cause::Full) => Code::QuotaExceeded.name(),
            Some(Cause::Timeout) => Code::DeadlineExceeded.name(),
            Some(_) => Code::Unavailable.name(),
        };
        let purpose = match self.purpose {
            Purpose::Store => "store",
            Purpose::Location => "location",
        };
        counter!("holdfast_storage_operations_total", "operation" => operation.name(), "result" => result, "purpose" => purpose)
            .increment(1);
        histogram!("holdfast_storage_operation_seconds", "operation" => operation.name(), "purpose" => purpose)
            .record(started.elapsed());
        // The credentials of a backup location may lack the right to delete on purpose.
        let is_expected = (self.purpose, operation, cause)
            == (Purpose::Location, Operation::Delete, Some(Cause::Denied));
        let mut health = self.health.lock();
        match fault {
            Some(_) if is_expected => {}
            Some(fault) => health.failed(operation, started, Instant::now(), fault),
            None => health.succeeded(operation, Instant::now()),
        }
    }

    /// `None` if the error is a proper answer, such as that an object is missing.
    fn fault_of(&self, error: &object_store::Error) -> Option<Fault> {
        use object_store::Error::{
            AlreadyExists, Generic, InvalidPath, NotFound, NotImplemented, NotModified,
            NotSupported, Precondition,
        };
        if matches!(
            error,
            NotFound { .. }
                | AlreadyExists { .. }
                | Precondition { .. }
                | NotModified { .. }
                | NotImplemented { .. }
                | NotSupported { .. }
                | InvalidPath { .. }
        ) {
            return None;
        }
        let Medium::Bucket(cause_of) = self.medium else {
            return Some(Fault::of_folder(error));
        };
        let problem = match error {
            Generic { source, .. } => source.to_string(),
            other => other.to_string(),
        };
        cause_of(error).map(|cause| Fault { cause, problem })
    }
}

impl Fault {
    /// Describes an error of a file system.
    pub(crate) fn of_folder(error: &(dyn Error + 'static)) -> Self {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        let cause = match io_cause(error).map(io::Error::kind) {
            Some(StorageFull | QuotaExceeded) => Cause::Full,
            Some(PermissionDenied | ReadOnlyFilesystem) => Cause::Denied,
            _ => Cause::Other,
        };
        let problem =
            permissions::refusal(error).map_or_else(|| root_cause(error), |it| it.to_string());
        Self { cause, problem }
    }
}
