//! Admits calls of other sites.

use std::sync::Arc;

use holdfast_types::Failure;
use tonic::{Request, Status};

use crate::{
    Admission,
    audit::{Class, Names, Pending},
};

impl Admission {
    /// Admits a caller with the role `admin`. Returns the request, and the event for the audit log.
    async fn admit_admin<T: Send + Sync>(
        &self,
        call: &'static str,
        class: Class,
        request: Request<T>,
    ) -> Result<(T, Option<Pending>), Status> {
        let caller = self.caller(call, request.metadata(), request.extensions());
        let caller = caller.await?;
        let event = self.event(call, class, &caller, Names::default);
        if !caller.is_admin() {
            let (user, role) = (caller.principal().name(), holdfast_access::model::ADMIN);
            let why = format!("{call}: {user} does not have the role {role}");
            return Err(self.deny(call, event, Status::permission_denied(why)));
        }
        Ok((request.into_inner(), event))
    }

    /// Admits a call of another site, which needs the role `admin`, and returns its request. Sites
    /// call all the time, so the audit log records only refusals.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn admit_site<T: Send + Sync>(
        &self,
        call: &'static str,
        request: Request<T>,
    ) -> Result<T, Status> {
        let caller = self.caller(call, request.metadata(), request.extensions());
        if caller.await?.is_admin() {
            return Ok(request.into_inner());
        }
        let admitted = self.admit_admin(call, Class::Access, request);
        Ok(admitted.await?.0)
    }

    /// Like [`Self::admit_site`], for a stream. Also returns what tells whether it may go on.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn admit_stream<T: Send + Sync>(
        &self,
        call: &'static str,
        request: Request<T>,
    ) -> Result<(T, Box<dyn FnMut() -> bool + Send>), Status> {
        let caller = self.caller(call, request.metadata(), request.extensions());
        let (mut caller, gate) = (caller.await?, Arc::clone(&self.gate));
        let request = self.admit_site(call, request).await?;
        let is_admitted = move || caller.renew(&gate).is_ok() && caller.is_admin();
        Ok((request, Box::new(is_admitted)))
    }

    /// Like [`Self::admit_site`], for a change, which the audit log records with its result.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn run_audited<T: Send + Sync, R, F: Future<Output = Result<R, Failure>>>(
        &self,
        call: &'static str,
        request: Request<T>,
        answer: impl FnOnce(T) -> F,
    ) -> Result<Result<R, Failure>, Status> {
        let admitted = self.admit_admin(call, Class::Definition, request);
        let (request, event) = admitted.await?;
        let answer = answer(request).await;
        if let Some(event) = event {
            event.done(
                answer
                    .as_ref()
                    .err()
                    .map_or("ok", |failure| failure.code.name()),
            );
        }
        Ok(answer)
    }
}
