//! Access control: authenticates callers, authorizes each call, and answers the calls that change
//! users, roles and privileges.
//!
//! | module    | what it knows                                                |
//! |-----------|--------------------------------------------------------------|
//! | `needs`   | the privilege that each call needs, and for what             |
//! | `target`  | what a request is about, and whether its caller may do that  |
//! | `users`   | users and their passwords                                    |
//! | `roles`   | roles, and who has them                                      |
//! | `grants`  | what roles allow                                             |
//! | `groups`  | groups of privileges                                         |
//! | `backup`  | all of them as one message                                   |
//! | `reader`  | callers who read a collection through another service        |

pub(crate) mod backup;
pub(crate) mod grants;
pub(crate) mod groups;
mod needs;
pub(crate) mod reader;
pub(crate) mod roles;
mod target;
pub(crate) mod users;

use std::{net::SocketAddr, sync::Arc};

use holdfast_access::{Gate, Principal, Privilege, Refused};
use holdfast_proto::milvus::milvus;
use holdfast_types::Failure;
use http::Extensions;
use tonic::{Code, Request, Status, metadata::MetadataMap, transport::server::TcpConnectInfo};

use crate::{
    Proxy,
    audit::{AuditLog, Class, Names, Pending},
    call::AnyRequest,
    metrics,
    session::Caller,
};
pub(crate) use needs::Needs;
pub(crate) use target::Target;

/// Outcome of a call whose caller is not known.
const UNAUTHENTICATED: &str = "unauthenticated";
/// Outcome of a call that its caller may not make.
const PERMISSION_DENIED: &str = "permission_denied";

/// The address that a request comes from, if that is known.
pub(crate) fn client_address(extensions: &Extensions) -> Option<SocketAddr> {
    extensions.get::<TcpConnectInfo>()?.remote_addr()
}

/// The entry point of the public API.
#[derive(Clone)]
pub(crate) struct Entrance {
    pub(crate) gate: Arc<Gate>,
    pub(crate) audit: AuditLog,
}

impl Entrance {
    /// Authenticates a call. This needs only its headers, so it is done before the request is read,
    /// and again for requests that come another way. The second time costs microseconds.
    pub(crate) async fn sign_in(
        &self,
        call: &'static str,
        authorization: Option<&str>,
        extensions: &Extensions,
    ) -> Result<Principal, Status> {
        let peer = client_address(extensions);
        let signed_in = self
            .gate
            .sign_in(authorization, peer.map(|peer| peer.ip()))
            .await;
        signed_in.map_err(|refused| {
            metrics::refused(call, UNAUTHENTICATED);
            // Recorded like a change of access, because somebody tried to get in.
            let names = || Names {
                subject: self.gate.claimed_user(authorization),
                ..Names::default()
            };
            let pending = Pending::of(&self.audit, call, Class::Access, "", peer, names);
            if let Some(pending) = pending {
                pending.done(UNAUTHENTICATED);
            }
            let code = match refused {
                Refused::NoCredentials
                | Refused::WrongPassword
                | Refused::WrongKey
                | Refused::TooManyAttempts => Code::Unauthenticated,
                Refused::Stopping => Code::Unavailable,
            };
            Status::new(code, refused.to_string())
        })
    }
}

/// Admits a call: its caller is known and has the privilege that the call needs. Returns the
/// caller, the request, and the event for the audit log.
///
/// Nobody reads the message of a request that was `cut_off` for lack of memory, so only its sender
/// is checked.
pub(crate) async fn admit(
    proxy: &Proxy,
    call: &'static str,
    request: Request<Box<dyn AnyRequest>>,
    cut_off: bool,
) -> Result<(Caller, Box<dyn AnyRequest>, Option<Pending>), Status> {
    let signed_in = sign_in(proxy, call, request.metadata(), request.extensions());
    let principal = signed_in.await?;
    let (caller, request) = Caller::of(request, principal);
    let peer = caller.peer;
    let ((class, privilege), target) = (request.kind(), request.subject());
    let user = caller.principal().name();
    let names = || target.names(&caller);
    let pending = Pending::of(&proxy.entrance.audit, call, class, user, peer, names);
    if !cut_off
        && let Some(privilege) = privilege
        && !target.allows(proxy, &caller, privilege)
    {
        metrics::refused(call, PERMISSION_DENIED);
        if let Some(pending) = pending {
            pending.done(PERMISSION_DENIED);
        }
        return Err(target.denied(&caller, privilege));
    }
    drop(target);
    Ok((caller, request, pending))
}

/// Admits a call that reads or replaces everything, so its caller must be an administrator. Returns
/// the request, and the event for the audit log with the `names` that the request has.
pub(crate) async fn admit_admin<T: Send + Sync>(
    proxy: &Proxy,
    call: &'static str,
    class: Class,
    request: Request<T>,
    names: fn(&T) -> Names,
) -> Result<(T, Option<Pending>), Status> {
    let signed_in = sign_in(proxy, call, request.metadata(), request.extensions());
    let principal = signed_in.await?;
    let (caller, request) = Caller::of(request, principal);
    let user = caller.principal().name();
    let (peer, names) = (caller.peer, || names(&request));
    let pending = Pending::of(&proxy.entrance.audit, call, class, user, peer, names);
    if !caller.is_admin() {
        metrics::refused(call, PERMISSION_DENIED);
        if let Some(pending) = pending {
            pending.done(PERMISSION_DENIED);
        }
        return Err(Status::permission_denied(format!(
            "{call}: {user} does not have the role {}",
            holdfast_access::model::ADMIN
        )));
    }
    Ok((request, pending))
}

impl Proxy {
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
        let principal = sign_in(self, call, request.metadata(), request.extensions()).await?;
        if Caller::of(Request::new(()), principal).0.is_admin() {
            return Ok(request.into_inner());
        }
        let admitted = admit_admin(self, call, Class::Access, request, |_| Names::default());
        Ok(admitted.await?.0)
    }

    /// Answers a call of a service outside this crate, if its caller has the role `admin`. The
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
        let admitted = admit_admin(self, call, Class::Definition, request, |_| Names::default());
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

/// Checks the caller of a query that another call makes.
pub(crate) fn require_query(
    proxy: &Proxy,
    caller: &Caller,
    query: &milvus::QueryRequest,
) -> Result<(), Failure> {
    let (target, privilege) = (query.target(), Privilege::Query);
    match target.allows(proxy, caller, privilege) {
        true => Ok(()),
        false => Err(Failure::invalid(target.denied(caller, privilege).message())),
    }
}

/// Whether the caller may load this collection.
pub(crate) fn may_load(proxy: &Proxy, caller: &Caller, database: &str, name: &str) -> bool {
    let target = target::Target::collection(database, name);
    target.allows(proxy, caller, Privilege::Load)
}

/// Whether the caller may restore a snapshot under this name.
pub(crate) fn may_restore(proxy: &Proxy, caller: &Caller, database: &str, name: &str) -> bool {
    let target = Target::collection(database, name);
    target.allows(proxy, caller, Privilege::RestoreSnapshot)
}

/// Admits a call that is not built, and so needs no privilege.
pub(crate) async fn admit_any(
    proxy: &Proxy,
    call: &'static str,
    metadata: &MetadataMap,
    extensions: &Extensions,
) -> Result<(), Status> {
    let signed_in = sign_in(proxy, call, metadata, extensions);
    signed_in.await.map(drop)
}

/// Authenticates a call whose request was read.
async fn sign_in(
    proxy: &Proxy,
    call: &'static str,
    metadata: &MetadataMap,
    extensions: &Extensions,
) -> Result<Principal, Status> {
    let authorization = metadata.get("authorization");
    let authorization = authorization.and_then(|value| value.to_str().ok());
    let entrance = &proxy.entrance;
    entrance.sign_in(call, authorization, extensions).await
}

#[cfg(test)]
mod tests;
