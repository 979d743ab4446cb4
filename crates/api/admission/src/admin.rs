//! Admits calls of other sites.

use std::sync::Arc;

use holdfast_types::Failure;
use tonic::{Request, Status};

use crate::{
    Admission, Caller,
    audit::{Class, Names},
};

impl Admission {
    /// Signs a caller in, who must have the role `admin`. The audit log records a refusal.
    async fn admit_admin<T: Send + Sync>(
        &self,
        call: &'static str,
        class: Class,
        request: &Request<T>,
    ) -> Result<Caller, Status> {
        let caller = self.caller(call, request.metadata().as_ref(), request.extensions());
        let caller = caller.await?;
        if !caller.is_admin() {
            let event = self.event(call, class, &caller, Names::default);
            let user = caller.principal().name();
            let role = holdfast_access::model::ADMIN;
            let why = format!("{call}: {user} does not have the role {role}");
            return Err(self.deny(call, event, Status::permission_denied(why)));
        }
        Ok(caller)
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
        self.admit_admin(call, Class::Access, &request).await?;
        Ok(request.into_inner())
    }

    /// Like [`Self::admit_site`], for a stream. Also returns a function that checks whether the
    /// stream may continue.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn admit_stream<T: Send + Sync>(
        &self,
        call: &'static str,
        request: Request<T>,
    ) -> Result<(T, Box<dyn FnMut() -> bool + Send>), Status> {
        let mut caller = self.admit_admin(call, Class::Access, &request).await?;
        let gate = Arc::clone(&self.gate);
        let is_admitted = move || caller.renew(&gate).is_ok() && caller.is_admin();
        Ok((request.into_inner(), Box::new(is_admitted)))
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
        let caller = self.admit_admin(call, Class::Definition, &request).await?;
        let event = self.event(call, Class::Definition, &caller, Names::default);
        let answer = answer(request.into_inner()).await;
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
