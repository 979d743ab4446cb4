//! Signs callers in, and checks their privileges.

use std::sync::Arc;

use holdfast_access::{Gate, Principal, Privilege, Refused, oidc::TokenError};
use holdfast_meta::CatalogSnapshot;
use http::{Extensions, HeaderMap, header::AUTHORIZATION};
use metrics::counter;
use tonic::{Code, Status};

use crate::{
    Caller, Target,
    audit::{AuditLog, Class, Names, Pending},
    caller::client_address,
    limits::Limiter,
};

/// The outcome label of a call that failed authentication.
pub(crate) const UNAUTHENTICATED: &str = "unauthenticated";
/// The outcome label of a call whose caller lacks a privilege.
pub(crate) const PERMISSION_DENIED: &str = "permission_denied";

/// Checks the login, privileges and limits of every call before it runs.
#[derive(Clone)]
pub struct Admission {
    /// Logins and the audit log.
    pub entrance: Entrance,
    /// Rates, quotas and denials.
    pub limiter: Arc<Limiter>,
}

/// The part of [`Admission`] that needs no catalog, so that a log-node has it too.
#[derive(Clone)]
pub struct Entrance {
    /// Users, roles, and whether clients must log in.
    pub gate: Arc<Gate>,
    /// Where calls are recorded.
    pub audit: AuditLog,
}

impl std::ops::Deref for Admission {
    type Target = Entrance;

    fn deref(&self) -> &Entrance {
        &self.entrance
    }
}

impl Entrance {
    /// Authenticates a call. This needs only its headers, so it can be done before the request is read.
    ///
    /// # Errors
    /// Authentication fails.
    pub async fn sign_in(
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
            self.record_failed_login(call, authorization, extensions);
            login_status(refused)
        })
    }

    /// Counts a refused login, and records it in the audit log in the same class as access control
    /// changes.
    pub fn record_failed_login(
        &self,
        call: &'static str,
        authorization: Option<&str>,
        extensions: &Extensions,
    ) {
        let names = || Names {
            subject: self.gate.claimed_user(authorization),
            ..Names::default()
        };
        let peer = client_address(extensions);
        let pending = Pending::of(&self.audit, call, Class::Access, None, peer, names);
        record_refusal(call, pending, UNAUTHENTICATED);
    }

    /// Like [`Self::sign_in`], and also reads what else the headers say of the caller.
    ///
    /// # Errors
    /// Authentication fails.
    pub async fn caller(
        &self,
        call: &'static str,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Status> {
        let principal = self
            .sign_in(call, authorization(headers), extensions)
            .await?;
        Ok(Caller::of(headers, extensions, principal))
    }

    /// Gives a caller who has signed in with these headers the privileges of this moment.
    ///
    /// # Errors
    /// The login is no longer valid, which is recorded like a failed one.
    pub fn renew(
        &self,
        call: &'static str,
        caller: &mut Caller,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<(), Status> {
        let renewed = caller.renew(&self.gate);
        renewed.inspect_err(|_| self.record_failed_login(call, authorization(headers), extensions))
    }

    /// The event for the audit log of a call that begins. `None` if its class is not recorded.
    pub fn event(
        &self,
        call: &'static str,
        class: Class,
        caller: &Caller,
        names: impl FnOnce() -> Names,
    ) -> Option<Pending> {
        let user = Some(caller.principal());
        Pending::of(&self.audit, call, class, user, caller.peer, names)
    }

    /// Counts and records a call that its caller may not make, and returns its `refusal`.
    pub fn deny(&self, call: &'static str, event: Option<Pending>, refusal: Status) -> Status {
        record_refusal(call, event, PERMISSION_DENIED);
        refusal
    }
}

impl Admission {
    /// Whether the caller has a privilege for a target. The answer does not depend on the existence of
    /// a collection that is hidden from the caller.
    pub fn allows(&self, caller: &Caller, privilege: Privilege, target: &Target<'_>) -> bool {
        target.allows(self, caller, privilege)
    }

    pub(crate) fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.limiter.snapshot()
    }
}

fn authorization(headers: &HeaderMap) -> Option<&str> {
    headers.get(AUTHORIZATION)?.to_str().ok()
}

/// Converts a refused login into a status that tells the client whether to retry or to use other
/// credentials.
pub(crate) fn login_status(refused: Refused) -> Status {
    let code = match refused {
        Refused::Stopping | Refused::Token(TokenError::Unavailable) => Code::Unavailable,
        Refused::NoCredentials
        | Refused::WrongPassword
        | Refused::WrongKey
        | Refused::Token(_)
        | Refused::TooManyAttempts => Code::Unauthenticated,
    };
    Status::new(code, refused.to_string())
}

/// Counts and records a call that was refused because of who made it.
pub(crate) fn record_refusal(rpc: &'static str, event: Option<Pending>, outcome: &'static str) {
    counter!("holdfast_proxy_requests_total", "rpc" => rpc, "outcome" => outcome).increment(1);
    if let Some(event) = event {
        event.done(outcome);
    }
}
