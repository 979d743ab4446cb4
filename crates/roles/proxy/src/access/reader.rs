//! Admits callers who read the rows of a collection through a service outside this crate.

use std::sync::Arc;

use holdfast_access::Privilege;
use holdfast_meta::CollectionMeta;
use holdfast_proto::status::tonic_status;
use tonic::{Request, Status};

use super::{PERMISSION_DENIED, sign_in, target::Target};
use crate::{
    Proxy,
    audit::{Class, Pending},
    limits, metrics, resolve,
    session::Caller,
};

/// A caller who is known. The audit log records the call when this is dropped.
pub struct CollectionReader {
    proxy: Proxy,
    caller: Caller,
    call: &'static str,
    event: Option<Pending>,
}

impl Proxy {
    /// Authenticates a call about the database and the collection that `names` finds in its request.
    ///
    /// # Errors
    /// The caller is not known.
    pub async fn admit_reader<T: Send + Sync>(
        &self,
        call: &'static str,
        request: Request<T>,
        names: fn(&T) -> (&str, &str),
    ) -> Result<(CollectionReader, T), Status> {
        let principal = sign_in(self, call, request.metadata(), request.extensions()).await?;
        let (caller, request) = Caller::of(request, principal);
        let (database, collection) = names(&request);
        let (user, peer) = (caller.principal().name(), caller.peer);
        let names = || Target::collection(database, collection).names(&caller);
        let event = Pending::of(&self.entrance.audit, call, Class::Read, user, peer, names);
        let reader = CollectionReader {
            proxy: self.clone(),
            caller,
            call,
            event,
        };
        Ok((reader, request))
    }
}

impl CollectionReader {
    /// The collection of this name or alias, if the caller may query it.
    ///
    /// # Errors
    /// The caller lacks the privilege, there is no such collection, or its database denies reading.
    pub fn resolve(&self, database: &str, name: &str) -> Result<Arc<CollectionMeta>, Status> {
        let target = Target::collection(database, name);
        if !target.allows(&self.proxy, &self.caller, Privilege::Query) {
            return Err(target.denied(&self.caller, Privilege::Query));
        }
        let found = resolve::collection(&self.proxy, &self.caller, database, name);
        let readable =
            |meta: Arc<CollectionMeta>| limits::check_reading(&self.proxy, &meta).map(|()| meta);
        found
            .and_then(readable)
            .map_err(|failure| tonic_status(&failure))
    }

    /// Checks that the caller may query a collection, which may have been dropped. Privileges for a
    /// name are meant for the collection that has it, so once another one does, only an administrator
    /// may.
    ///
    /// # Errors
    /// The caller may not, or the database denies reading.
    pub fn check(&self, meta: &CollectionMeta) -> Result<(), Status> {
        let snapshot = self.proxy.snapshot();
        let is_allowed = snapshot.database_by_id(meta.database).is_some_and(|found| {
            let named = snapshot.resolve(&found.name, &meta.name).ok();
            let target = Target::collection(&found.name, &meta.name);
            named.is_none_or(|named| named.id == meta.id)
                && target.allows(&self.proxy, &self.caller, Privilege::Query)
        });
        if is_allowed || self.caller.is_admin() {
            return limits::check_reading(&self.proxy, meta).map_err(|f| tonic_status(&f));
        }
        let user = self.caller.principal().name();
        Err(Status::permission_denied(format!(
            "PrivilegeQuery: permission deny to {user} for the collection of this cursor; if it was dropped and another one has its name, only the role admin may read it"
        )))
    }

    /// Records the outcome of the call.
    pub fn done<T>(self, outcome: &Result<T, Status>) {
        let result = match outcome.as_ref().map_err(Status::code) {
            Ok(_) => "ok",
            Err(tonic::Code::PermissionDenied) => {
                metrics::refused(self.call, PERMISSION_DENIED);
                PERMISSION_DENIED
            }
            Err(_) => "failed",
        };
        if let Some(event) = self.event {
            event.done(result);
        }
    }
}
