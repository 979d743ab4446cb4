//! Hidden branches, which answer reads of moments that a collection can't answer itself.
//!
//! One loop creates and drops the branches, one at a time. Readers of the same moment share the
//! work, which continues if they give up. Only memory records which branches are in use. The loop
//! drops all others, including those of an earlier coordinator, and the next read creates its
//! branch again.
//!
//! | module | what it knows                                       |
//! |--------|-----------------------------------------------------|
//! | `open` | the branches in use, and which of them have to yield |

mod open;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use holdfast_backup::ExportedCollection;
use holdfast_meta::{CollectionMeta, LoadSpec, Moment};
use holdfast_node_api::coordinator::{CollectionName, OpenMomentRequest};
use holdfast_proto::backup::BackupReport;
use holdfast_types::{Code, CollectionId, Failure, Timestamp};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use self::open::{Limits, Open, OpenBranches};
use super::Backups;

/// Maximum number of moments that wait for their branches.
const WAITING_MAX: usize = 64;
/// All branches together may take the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 16;
/// About the memory that a query-node needs for a deleted row, and for the cached filters of any row.
const DEAD_ROW_BYTES: u64 = 60;
const ROW_BYTES: u64 = 2;
/// How long a new branch waits for others to fall out of use, and how often it looks.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(5);
const ROOM_POLL: Duration = Duration::from_millis(100);
/// How long the loop waits until query-nodes serve a branch. After that, its readers wait.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(30);

/// The branch that answers a moment, once that is known.
type Outcome = Option<Result<CollectionId, Failure>>;

/// The past moments that clients are reading, and their hidden branches.
#[derive(Default)]
pub(crate) struct Moments {
    state: Mutex<State>,
    /// Wakes the loop that creates and drops hidden branches.
    wanted: Notify,
}

#[derive(Default)]
struct State {
    open: OpenBranches,
    /// The moments that have no branch yet. The branch of the first is being created.
    waiting: VecDeque<(OpenMomentRequest, watch::Sender<Outcome>)>,
    is_stopped: bool,
}

/// A guard that fails the waiting readers when the branch loop ends.
struct Serving<'m>(&'m Moments);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_stopped = true;
        state.waiting.clear();
    }
}

impl Backups {
    /// Returns the id of the collection that serves reads of a past moment: the collection itself,
    /// or a hidden branch, which is created if necessary.
    ///
    /// # Errors
    /// The moment can't be read, or a store is unreachable.
    pub async fn open_moment(&self, request: &OpenMomentRequest) -> Result<i64, Failure> {
        let id = CollectionId(request.collection);
        let at = Timestamp(request.at);
        self.window.check_moment(at).await?;
        self.window.wait_for_changes_until(Some(id), at).await?;
        let today = self.resolve(&request.name).ok();
        if today.is_some_and(|meta| meta.id == id && self.answers_itself(&meta, at)) {
            return Ok(request.collection);
        }
        let mut outcome = {
            let state = &mut *self.moments.state.lock();
            state.open.retain(|open| self.may_stay(open));
            if let Some(id) = state.open.read(request, self.clock.monotonic()) {
                return Ok(id.0);
            }
            state.wait_for(request)?
        };
        self.moments.wanted.notify_one();
        let known = outcome.wait_for(Option::is_some).await;
        let known = known.ok().and_then(|known| known.clone());
        Ok(known.ok_or_else(stopping)??.0)
    }

    /// Whether a collection can serve a read at `at` without a hidden branch: it still has all that
    /// it had then, and will for as long as a read takes.
    fn answers_itself(&self, meta: &CollectionMeta, at: Timestamp) -> bool {
        let is_whole = |load: &LoadSpec| load.fields.is_empty() && load.partitions.is_empty();
        at >= self
            .window
            .start_of_window(self.options.dead_rows_retention / 2)
            && at >= self.window.trimmed().before(meta.id)
            && meta.check_moment(at).is_ok()
            && meta.load.as_ref().is_some_and(is_whole)
            && meta.indexes.iter().all(|index| index.created <= at)
            && !meta.has_ttl()
    }

    /// Whether a branch exists, is in use, and shows a moment that has not left the window.
    fn may_stay(&self, open: &Open) -> bool {
        let snapshot = self.catalog.snapshot();
        let Some(branch) = snapshot.collection(open.id) else {
            return false;
        };
        let shown = snapshot.collection(branch.public_id()).unwrap_or(branch);
        let kept = self
            .window
            .window_of(shown)
            .max(self.options.dead_rows_retention);
        Timestamp(open.request.at) >= self.window.start_of_window(kept)
            && open.holder == self.holder_of(&open.request.name)
            && Timestamp(open.request.at) >= self.window.trimmed().before(branch.public_id())
            && !open.is_abandoned(self.clock.monotonic())
    }

    /// Makes the branches that readers wait for, and drops those that are not needed any more.
    pub(crate) async fn serve_moments(&self) -> ! {
        let moments = &self.moments;
        let _serving = Serving(moments);
        loop {
            if let Err(error) = self.drop_unused_branches().await {
                tracing::warn!(%error, "a hidden branch could not be dropped yet; it is tried again");
            }
            let next = moments.state.lock().next();
            let Some(request) = next else {
                tokio::select! {
                    biased;
                    () = moments.wanted.notified() => {}
                    // The branches of the moments that were given up must be dropped.
                    () = self.window.next_trim() => {}
                    () = sleep(self.options.scheduling_interval) => {}
                }
                continue;
            };
            let holder = self.holder_of(&request.name);
            let made = Box::pin(self.make_hidden_branch(&request)).await;
            let state = &mut *moments.state.lock();
            let outcome = made.map(|(id, bytes)| {
                state.open.add(Open {
                    request,
                    holder,
                    id,
                    bytes,
                    last_read: self.clock.monotonic(),
                });
                id
            });
            if let Some((_, readers)) = state.waiting.pop_front() {
                readers.send_replace(Some(outcome));
            }
        }
    }

    async fn drop_unused_branches(&self) -> Result<(), Failure> {
        let catalog = &self.catalog;
        let state = &self.moments.state;
        state.lock().open.retain(|open| self.may_stay(open));
        let mut unused: Vec<_> = catalog.snapshot().hidden().cloned().collect();
        unused.retain(|meta| catalog.snapshot().maintains(meta) && !state.lock().open.has(meta.id));
        for meta in unused {
            catalog.begin_drop_hidden(meta.id).await?;
            // If this fails, reconciliation finishes the drop.
            self.coordinator.get()?.clean_up(&meta).await?;
            tracing::info!(collection = %meta.id, "hidden branch dropped");
        }
        Ok(())
    }

    /// Returns the id of a new branch, and the memory that it takes.
    async fn make_hidden_branch(
        &self,
        request: &OpenMomentRequest,
    ) -> Result<(CollectionId, u64), Failure> {
        let at = Timestamp(request.at);
        let today = self.catalog.snapshot();
        let today = match request.collection {
            0 => None,
            id => Some(&**today.require_collection(CollectionId(id))?),
        };
        let name = request.name.clone();
        let (pinned, _) = self.window.collection_at(&name, at, &*self.scrub).await?;
        let then = pinned.only()?;
        let since = self.clock.monotonic();
        // The caller's privileges are for this collection only.
        if today.is_some_and(|today| today.id != then.meta.id) {
            let name = &name.collection;
            let at = at.to_utc();
            let problem = format!(
                "collection {name} did not have its name yet at {at}: only the role admin may read what had its name before"
            );
            return Err(Failure::invalid(problem));
        }
        let bytes = memory_of(then);
        self.make_room(bytes).await?;
        let source = ExportedCollection {
            meta: Arc::new(hidden_definition(&then.meta, today, at)),
            manifests: then.manifests.clone(),
        };
        let to = CollectionName {
            collection: source.meta.name.clone(),
            ..name
        };
        let not_given_up = self.branch_lock.read().await;
        let points = self.points_after(pinned.state.ts).await?;
        let notes = &mut BackupReport::default();
        let branch = self.branch_of(&pinned.state, &source, &to, &points, notes);
        let meta = CollectionMeta {
            created: then.meta.created,
            updated: then.meta.updated,
            ..branch.await?
        };
        if let Err(failure) = self.publish_hidden(&meta, since).await {
            if let Err(error) = self.restore_target().give_up(meta.id).await {
                tracing::warn!(%error, "an unfinished branch could not be removed yet; the next restore tries again");
            }
            return Err(failure);
        }
        drop(not_given_up);
        tracing::info!(collection = %meta.id, of = %then.meta.id, at = at.to_utc(), "hidden branch made");
        if let Ok(loaded) = timeout(LOAD_WAIT_MAX, self.load_fully(meta.id)).await {
            loaded?;
        }
        Ok((meta.id, bytes))
    }

    async fn publish_hidden(&self, meta: &CollectionMeta, since: Duration) -> Result<(), Failure> {
        self.check_shared_files(meta, since).await?;
        self.catalog.publish_hidden(meta).await
    }

    /// The collection that has a name today.
    fn holder_of(&self, name: &CollectionName) -> Option<CollectionId> {
        self.resolve(name).ok().map(|meta| meta.id)
    }

    /// Drops branches until one of this size fits.
    async fn make_room(&self, bytes: u64) -> Result<(), Failure> {
        let limits = Limits {
            branches: self.options.open_moments_max,
            bytes: self.budget.total() / BUDGET_DIVISOR,
        };
        limits.check_one(bytes)?;
        let deadline = Instant::now() + ROOM_WAIT_MAX;
        loop {
            let now = self.clock.monotonic();
            let room = self.moments.state.lock().open.make_room(bytes, limits, now);
            match room {
                Ok(()) => return self.drop_unused_branches().await,
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => sleep(ROOM_POLL).await,
            }
        }
    }
}

impl State {
    /// Joins the readers that wait for the branch of a moment.
    fn wait_for(
        &mut self,
        request: &OpenMomentRequest,
    ) -> Result<watch::Receiver<Outcome>, Failure> {
        if self.is_stopped {
            return Err(stopping());
        }
        if let Some((_, readers)) = self.waiting.iter().find(|(other, _)| other == request) {
            return Ok(readers.subscribe());
        }
        if self.waiting.len() >= WAITING_MAX {
            let problem = format!("{WAITING_MAX} moments wait to be opened: read fewer at a time");
            return Err(Failure::new(Code::QuotaExceeded, problem));
        }
        let (readers, reader) = watch::channel(None);
        self.waiting.push_back((request.clone(), readers));
        Ok(reader)
    }

    /// The first moment for which somebody still waits.
    fn next(&mut self) -> Option<OpenMomentRequest> {
        self.waiting.retain(|(_, readers)| !readers.is_closed());
        self.waiting.front().map(|(request, _)| request.clone())
    }
}

/// Builds the definition of a hidden branch from `then`. The branch is fully loaded, with one
/// replica in the collection's first resource group. A field that had no index yet gets its current
/// one, so that it can be searched.
fn hidden_definition(
    then: &CollectionMeta,
    today: Option<&CollectionMeta>,
    at: Timestamp,
) -> CollectionMeta {
    let mut meta = then.clone();
    let collection = then.id;
    meta.moment = Some(Moment { collection, at });
    meta.aliases.clear();
    let load = today.and_then(|today| today.load.as_ref());
    let groups = load.or(then.load.as_ref()).map(|load| &load.groups);
    meta.load = Some(LoadSpec {
        groups: groups.into_iter().flatten().take(1).cloned().collect(),
        ..LoadSpec::whole(1)
    });
    let later = today.into_iter().flat_map(|today| &today.indexes);
    let later = later.filter(|index| {
        index.metric.is_some()
            && then.schema.field_by_id(index.field).is_some()
            && then.indexes_on(index.field).next().is_none()
    });
    meta.indexes.extend(later.cloned());
    meta
}

/// Estimates the bytes of memory that query-nodes need for a collection, besides its mapped files.
fn memory_of(collection: &ExportedCollection) -> u64 {
    let manifests = collection.manifests.iter().flatten();
    let segments = manifests.flat_map(|manifest| &manifest.segments);
    let bytes = segments.map(|s| s.rows * ROW_BYTES + s.deleted_rows * DEAD_ROW_BYTES);
    bytes.sum()
}

fn stopping() -> Failure {
    Failure::new(Code::Unavailable, "the coordinator is stopping")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(at: usize) -> OpenMomentRequest {
        OpenMomentRequest {
            at: at as u64,
            ..OpenMomentRequest::default()
        }
    }

    #[test]
    fn readers_of_one_moment_share_a_place_in_the_queue_until_all_have_left() {
        let mut state = State::default();
        let mut readers =
            Vec::from_iter((0..WAITING_MAX).map(|at| state.wait_for(&moment(at)).unwrap()));
        let refused = state.wait_for(&moment(WAITING_MAX)).unwrap_err();
        assert_eq!(refused.code, Code::QuotaExceeded);
        let second_reader = state.wait_for(&moment(0)).unwrap();
        drop(readers.remove(0));
        assert_eq!(state.next(), Some(moment(0)));
        drop(second_reader);
        assert_eq!(state.next(), Some(moment(1)));
    }

    #[test]
    fn no_reader_waits_for_a_loop_that_has_ended() {
        let moments = Moments::default();
        let reader = moments.state.lock().wait_for(&moment(1)).unwrap();
        drop(Serving(&moments));
        assert!(reader.has_changed().is_err());
        assert_eq!(
            moments.state.lock().wait_for(&moment(1)).unwrap_err(),
            stopping()
        );
    }
}
