//! The collection whose rows a call reads or writes. Its name may move to another collection while
//! the call runs.
//!
//! A proxy of a cluster or of a standby site may hear late of a rename, a moved alias or a restore in
//! place. Each answer of a channel's owner brings the proxy's catalog up to date, and an owner refuses
//! a write with an outdated name before it stores anything.
//!
//! On any server, a collection may be replaced while it is read. The read then goes to its successor.

use std::sync::Arc;

use holdfast_access::{Place, Privilege};
use holdfast_admission::{Target, resolve};
use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_types::{Code, Failure, Timestamp};

use super::{Attempt, Driver};
use crate::{
    call::{AnyRequest, Handler, ReadHandler, Request, WriteHandler},
    past,
    write::send::is_refusal,
};

/// A call fails when its name has moved this often.
const MOVES_MAX: usize = 8;

/// The name in a request, and the collection that has it. The name is looked up again only if the
/// catalog has changed.
pub(super) struct NamedCollection<'a> {
    driver: Driver<'a>,
    database: String,
    /// The name or alias, which may end with `@time`.
    name: String,
    /// The catalog in which `found` was looked up.
    snapshot: Arc<CatalogSnapshot>,
    /// The collection that has the name today.
    found: Result<Arc<CollectionMeta>, Failure>,
    /// Whether this proxy may hear of changes later than the nodes.
    may_lag: bool,
    moves: usize,
    /// The branch that the next attempt reads, and at which timestamp.
    branch: Option<(Arc<CollectionMeta>, u64)>,
}

impl<'a> NamedCollection<'a> {
    /// Resolves the name in a request. `None` if the call's handler takes no collection.
    pub(super) fn of(driver: Driver<'a>, request: &dyn AnyRequest) -> Option<Self> {
        if matches!(driver.call.handler, Handler::Plain(_)) {
            return None;
        }
        let Target::Collection { database, name, .. } = request.target() else {
            return None;
        };
        let snapshot = driver.proxy.snapshot();
        Some(Self {
            driver,
            database: database.to_owned(),
            name: name.to_owned(),
            found: resolve::collection(&snapshot, driver.caller, database, past::split(name).0),
            may_lag: driver.proxy.is_in_cluster() || snapshot.topology().is_some(),
            snapshot,
            moves: 0,
            branch: None,
        })
    }

    /// The collection that has the name today, if the caller may know it.
    pub(super) fn found(&self) -> Option<&CollectionMeta> {
        self.found.as_deref().ok()
    }

    /// Whether the caller has this privilege on the collection. Grants are for its own name, not for
    /// an alias.
    pub(super) fn allows(&self, privilege: Privilege) -> bool {
        let Driver { proxy, caller, .. } = self.driver;
        let Some(meta) = self.found() else {
            let target = Target::collection(&self.database, &self.name);
            return proxy.admission.allows(caller, privilege, &target);
        };
        let place = Place::Collection {
            database: caller.database(&self.database),
            collection: &meta.name,
        };
        caller.has(privilege, place)
    }

    /// Whether an attempt may end with [`Attempt::StartOver`].
    pub(super) fn may_start_over(&self) -> bool {
        self.may_lag || matches!(self.driver.call.handler, Handler::Read(_))
    }

    /// Runs a read. Its answer counts only if the collection still has the name afterwards.
    pub(super) async fn read(
        &mut self,
        handler: ReadHandler,
        request: Request,
    ) -> Result<Attempt, Failure> {
        if past::split(&self.name).1.is_some() {
            return Box::pin(self.read_moment(handler, request)).await;
        }
        let Driver { proxy, caller, .. } = self.driver;
        let meta = self.current()?;
        let at = request.travel_timestamp();
        let permitted = match at {
            0 => Ok(()),
            _ => Box::pin(past::check_privileges(proxy, caller, &meta, Timestamp(at))).await,
        };
        let answer = match permitted {
            Ok(()) => handler(proxy, caller, request, meta, at).await,
            Err(refusal) => Err(refusal),
        };
        if self.has_moved() {
            return self.follow().map(|()| Attempt::StartOver);
        }
        answer.map(Attempt::Answered)
    }

    /// Runs a read of a name with a time. A live collection that serves the moment may lose rows or
    /// fields of it during the read. A hidden branch, which never changes, then answers instead.
    async fn read_moment(
        &mut self,
        handler: ReadHandler,
        request: Request,
    ) -> Result<Attempt, Failure> {
        let Driver { proxy, caller, .. } = self.driver;
        if let Some((branch, at)) = self.branch.take() {
            let answer = handler(proxy, caller, request, branch, at).await;
            return answer.map(Attempt::Answered);
        }
        let (database, name) = (&self.database, &self.name);
        let travel_timestamp = request.travel_timestamp();
        let (meta, at) = past::collection(proxy, caller, database, name, travel_timestamp).await?;
        let answer = handler(proxy, caller, request, Arc::clone(&meta), at).await;
        let failure = answer.as_ref().err();
        match past::replacement(proxy, caller, database, name, &meta, at, failure).await? {
            None => answer.map(Attempt::Answered),
            Some(branch) => {
                self.branch = Some((branch, at));
                Ok(Attempt::StartOver)
            }
        }
    }

    /// Runs a write. It starts over if the name has moved and nothing was stored.
    pub(super) async fn write(
        &mut self,
        handler: WriteHandler,
        request: Request,
    ) -> Result<Attempt, Failure> {
        let Driver { proxy, caller, .. } = self.driver;
        // This refuses a name with a time.
        resolve::check_names(caller, &self.database, &self.name)?;
        let meta = self.current()?;
        let refusal = match handler(proxy, caller, request, meta).await {
            Err(failure) if self.may_lag && is_refusal(&failure) => failure,
            answer => return answer.map(Attempt::Answered),
        };
        if self.has_moved() {
            return self.follow().map(|()| Attempt::StartOver);
        }
        // The owner knows of a change that has not reached this proxy.
        if refusal.code == Code::CollectionNotFound {
            return Err(self.left());
        }
        Err(refusal)
    }

    /// The collection for an attempt. The call may have waited for its turn, or for a switchover.
    fn current(&mut self) -> Result<Arc<CollectionMeta>, Failure> {
        if self.has_moved() {
            self.follow()?;
        }
        self.found.clone()
    }

    /// Brings `found` up to date, and returns whether it is another collection now.
    fn has_moved(&mut self) -> bool {
        let Driver { proxy, caller, .. } = self.driver;
        let snapshot = proxy.snapshot();
        if Arc::ptr_eq(&snapshot, &self.snapshot) {
            return false;
        }
        let before = self.found().map(|meta| meta.id);
        self.found = resolve::collection(&snapshot, caller, &self.database, &self.name);
        self.snapshot = snapshot;
        self.found().map(|meta| meta.id) != before
    }

    /// Lets the call go on with the new holder of the name. It was admitted only for the old one.
    fn follow(&mut self) -> Result<(), Failure> {
        self.moves += 1;
        let privilege = self.driver.call.privilege;
        if self.moves < MOVES_MAX && privilege.is_none_or(|needed| self.allows(needed)) {
            return Ok(());
        }
        Err(self.left())
    }

    fn left(&self) -> Failure {
        let name = &self.name;
        Failure::new(
            Code::Unavailable,
            format!(
                "the name {name} has left its collection, and nothing was done: send the request again"
            ),
        )
    }
}
