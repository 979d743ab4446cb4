//! Who may use the HTTP endpoints. Health and readiness are open, because probes can't log in. With
//! authentication, everything else needs a user. The files and calls of the console do not pass here.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use holdfast_access::{Gate, Options, Place, Principal, Privilege};
use holdfast_admission::audit::{AuditLog, Class, Event};
use tonic::transport::server::TcpConnectInfo;

/// The result in the audit log of a request that its sender is not allowed to make.
pub(super) const DENIED: &str = "permission_denied";

/// The address that a request comes from, if that is known.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender(pub(super) Option<SocketAddr>);

/// Who sends a request.
#[derive(Clone, Debug)]
pub(super) enum Visitor {
    /// An anonymous caller, who sees only whether the process is healthy.
    Stranger,
    /// `holdfast ctl` run by someone who can read the metadata store.
    Operator,
    /// A user, or anybody without authentication.
    User(Principal),
}

impl Visitor {
    /// Whether this visitor has the role `admin`, or needs none.
    pub(super) fn is_admin(&self) -> bool {
        match self {
            Self::User(Principal::Account(account, _)) => account.is_admin(),
            Self::User(Principal::Anybody) => true,
            Self::Stranger | Self::Operator => false,
        }
    }

    /// Whether this visitor may know that a collection exists.
    pub(super) fn sees_collection(&self, database: &str, collection: &str) -> bool {
        match self {
            Self::Stranger => false,
            Self::Operator => true,
            Self::User(user) => user.sees_collection(database, collection),
        }
    }

    /// Whether this visitor may see what the process does, which names nodes.
    pub(super) fn sees_status(&self) -> bool {
        match self {
            Self::Stranger => false,
            Self::Operator => true,
            Self::User(user) => user.allows(Privilege::DescribeResourceGroup, Place::Cluster),
        }
    }
}

/// What the endpoints need to let somebody in.
#[derive(Clone)]
pub(crate) struct Guard {
    pub(super) is_needed: bool,
    has_open_metrics: bool,
    opened: Arc<OnceLock<Opened>>,
}

/// State that is available only once the metadata store is open.
pub(super) struct Opened {
    pub(super) gate: Arc<Gate>,
    audit: AuditLog,
}

impl Opened {
    /// Writes the audit line of a request that is about no database.
    pub(super) fn record(
        &self,
        (call, class): (&'static str, Class),
        visitor: &Visitor,
        Sender(peer): Sender,
        subject: &str,
        result: &'static str,
    ) {
        let user = match visitor {
            Visitor::User(user) => Some(user),
            Visitor::Stranger | Visitor::Operator => None,
        };
        self.audit.record(&Event {
            call,
            class,
            user: user.map_or("", Principal::name).to_owned(),
            api_key: user.and_then(Principal::api_key).map(str::to_owned),
            peer,
            database: String::new(),
            collection: String::new(),
            subject: subject.to_owned(),
            details: Vec::new(),
            result,
        });
    }
}

impl Guard {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            is_needed: options.enabled,
            has_open_metrics: options.open_metrics,
            opened: Arc::default(),
        }
    }

    /// Sets the authenticator. Only the first call counts.
    pub(super) fn set(&self, gate: Arc<Gate>, audit: AuditLog) {
        self.opened.get_or_init(|| Opened { gate, audit });
    }

    pub(super) fn opened(&self) -> Option<&Opened> {
        self.opened.get()
    }

    /// Finds out who sends a request.
    async fn visitor(
        &self,
        authorization: Option<&HeaderValue>,
        sender: Sender,
    ) -> Result<Visitor, Response> {
        if !self.is_needed {
            return Ok(Visitor::User(Principal::Anybody));
        }
        let Some(authorization) = authorization.and_then(|value| value.to_str().ok()) else {
            return Ok(Visitor::Stranger);
        };
        let Some(Opened { gate, audit }) = self.opened() else {
            let starting = "nobody can log in yet: the process is starting\n";
            return Err((StatusCode::SERVICE_UNAVAILABLE, starting).into_response());
        };
        if gate.is_operator(authorization) {
            return Ok(Visitor::Operator);
        }
        let Sender(peer) = sender;
        let address = peer.map(|peer| peer.ip());
        match gate.sign_in(Some(authorization), address).await {
            Ok(user) => Ok(Visitor::User(user)),
            Err(refused) => {
                audit.record(&failed_login(gate.claimed_user(Some(authorization)), peer));
                Err(unauthorized(&refused.to_string()))
            }
        }
    }
}

/// Lets a request through, or refuses it.
pub(super) async fn admit(
    State(guard): State<Guard>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    let is_open = match &*path {
        "/" | "/healthz" | "/readyz" => true,
        "/metrics" => guard.has_open_metrics,
        _ => false,
    };
    let connection = request.extensions().get::<TcpConnectInfo>();
    let sender = Sender(connection.and_then(|connection| connection.remote_addr));
    let authorization = request.headers().get(header::AUTHORIZATION).cloned();
    let visitor = match guard.visitor(authorization.as_ref(), sender).await {
        Ok(visitor) => visitor,
        Err(_) if is_open => Visitor::Stranger,
        Err(refusal) => return refusal,
    };
    if !is_open && matches!(visitor, Visitor::Stranger) {
        return unauthorized("log in with a user and its password, or with an API key");
    }
    if path == "/status" && !visitor.sees_status() {
        let needed = "the privilege DescribeResourceGroup is needed, as ClusterReadOnly has it\n";
        return (StatusCode::FORBIDDEN, needed).into_response();
    }
    request.extensions_mut().insert(visitor);
    request.extensions_mut().insert(sender);
    next.run(request).await
}

/// A failed login, as the public API records it.
fn failed_login(claimed_user: String, peer: Option<SocketAddr>) -> Event {
    Event {
        call: "Login",
        class: Class::Access,
        user: String::new(),
        api_key: None,
        peer,
        database: String::new(),
        collection: String::new(),
        subject: claimed_user,
        details: Vec::new(),
        result: "unauthenticated",
    }
}

fn unauthorized(why: &str) -> Response {
    let scheme = [(header::WWW_AUTHENTICATE, "Basic realm=\"holdfast\"")];
    (StatusCode::UNAUTHORIZED, scheme, format!("{why}\n")).into_response()
}
