//! Admits calls of administrators and of other sites.

use holdfast_types::Failure;
use tonic::{Request, Status};

use crate::{
    Admission,
    audit::{Class, Names, Pending},
};

impl Admission {
    /// Admits a call that reads or replaces everything, so its caller must be an administrator. Returns
    /// the request, and the event for the audit log with the `names` that the request has.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn admit_admin<T: Send + Sync>(
        &self,
        call: &'static str,
        class: Class,
        request: Request<T>,
        names: fn(&T) -> Names,
    ) -> Result<(T, Option<Pending>), Status> {
        let caller = self.caller(call, request.metadata(), request.extensions());
        let caller = caller.await?;
        let event = self.event(call, class, &caller, || names(request.get_ref()));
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
        let admitted = self.admit_admin(call, Class::Access, request, |_| Names::default());
        Ok(admitted.await?.0)
    }

    /// Answers a call if its caller has the role `admin`. The
    /// audit log records it under the name `call`.
    ///
    /// # Errors
    /// The caller is refused, or `answer` fails.
    pub async fn answer_admin<T: Send + Sync, R, F: Future<Output = Result<R, Failure>>>(
        &self,
        call: &'static str,
        request: Request<T>,
        answer: impl FnOnce(T) -> F,
    ) -> Result<tonic::Response<R>, Status> {
        let answer = Box::pin(self.run_audited(call, request, answer)).await?;
        let answer = answer.map_err(|failure| holdfast_proto::status::tonic_status(&failure))?;
        Ok(tonic::Response::new(answer))
    }

    /// Like [`Self::answer_admin`], for a service that encodes the failures of `answer` itself.
    ///
    /// # Errors
    /// The caller is refused.
    pub async fn run_audited<T: Send + Sync, R, F: Future<Output = Result<R, Failure>>>(
        &self,
        call: &'static str,
        request: Request<T>,
        answer: impl FnOnce(T) -> F,
    ) -> Result<Result<R, Failure>, Status> {
        let admitted = self.admit_admin(call, Class::Definition, request, |_| Names::default());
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
