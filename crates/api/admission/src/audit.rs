//! The audit log: who did what to which collection, from where, with what result.

pub mod file;

use std::{fmt, net::SocketAddr, sync::Arc};

use holdfast_access::Principal;

/// Outcome of a call whose client disconnected.
pub const ABANDONED: &str = "abandoned";

/// What a call does, which decides whether it is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// The call changes databases, collections or indexes, or where they are served.
    Definition,
    /// The call changes or shows users, roles or privileges.
    Access,
    /// The call changes rows.
    Write,
    /// The call changes nothing.
    Read,
}

impl Class {
    /// The name, for the log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Definition => "definition",
            Self::Access => "access",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

/// A call that was answered or refused. It has no values from the request except names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Name of the call, such as `DropCollection`.
    pub call: &'static str,
    /// What the call does.
    pub class: Class,
    /// The user; empty if nobody has to log in, or nobody did.
    pub user: String,
    /// The id of the API key with which the user logged in.
    pub api_key: Option<String>,
    /// The display name of a single sign-on user.
    pub sso_name: Option<String>,
    /// Where the call came from, if that is known.
    pub peer: Option<SocketAddr>,
    /// The database; empty if the call is about none.
    pub database: String,
    /// The collection, or several separated by commas; empty if the call is about none.
    pub collection: String,
    /// The user, role, group or backup that the call is about; empty if it is about none.
    pub subject: String,
    /// Further details of the call, such as the privilege that is granted.
    pub details: Details,
    /// `ok`, or the kind of failure, as in the metric of calls.
    pub result: &'static str,
}

/// Where events are written.
pub trait Sink: Send + Sync {
    /// Whether events of this class are recorded.
    fn wants(&self, class: Class) -> bool;

    /// Records an event. Must not block.
    fn record(&self, event: &Event);
}

/// A handle to the audit log. It records nothing if auditing is off.
#[derive(Clone, Default)]
pub struct AuditLog(Option<Arc<dyn Sink>>);

impl AuditLog {
    /// An audit log that writes to this sink.
    #[must_use]
    pub fn to(sink: Arc<dyn Sink>) -> Self {
        Self(Some(sink))
    }

    /// Whether events of this class are recorded.
    #[must_use]
    pub fn wants(&self, class: Class) -> bool {
        self.0.as_ref().is_some_and(|sink| sink.wants(class))
    }

    /// Records an event, if its class is recorded.
    pub fn record(&self, event: &Event) {
        if let Some(sink) = self.0.as_ref().filter(|sink| sink.wants(event.class)) {
            sink.record(event);
        }
    }
}

impl fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.0 {
            Some(_) => "AuditLog(on)",
            None => "AuditLog(off)",
        };
        f.write_str(state)
    }
}

/// A call in progress. It is recorded when this is dropped: when the call is done, or when its
/// client has disconnected.
#[derive(Debug)]
pub struct Pending {
    log: AuditLog,
    /// The event to record. The call's handler may add details to it.
    pub event: Event,
}

/// The names of what an audited call acts on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// See [`Event::database`].
    pub database: String,
    /// See [`Event::collection`].
    pub collection: String,
    /// See [`Event::subject`].
    pub subject: String,
    /// See [`Event::details`].
    pub details: Details,
}

/// Extra key-value pairs of an audit event. They never contain secrets or row values.
pub type Details = Vec<(&'static str, String)>;

impl Names {
    /// Adds a detail.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<String>) -> Self {
        self.details.push((key, value.into()));
        self
    }
}

impl Pending {
    /// The event of a call that begins. `None` if its class is not recorded.
    pub(crate) fn of(
        log: &AuditLog,
        call: &'static str,
        class: Class,
        user: Option<&Principal>,
        peer: Option<SocketAddr>,
        names: impl FnOnce() -> Names,
    ) -> Option<Self> {
        if !log.wants(class) {
            return None;
        }
        let Names {
            database,
            collection,
            subject,
            details,
        } = names();
        let event = Event {
            call,
            class,
            user: user.map_or("", Principal::name).to_owned(),
            api_key: user.and_then(Principal::api_key).map(str::to_owned),
            sso_name: user.and_then(Principal::sso_name).map(str::to_owned),
            peer,
            database,
            collection,
            subject,
            details,
            result: ABANDONED,
        };
        Some(Self {
            log: log.clone(),
            event,
        })
    }

    /// Sets the result, and records the call.
    pub fn done(mut self, result: &'static str) {
        self.event.result = result;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.log.record(&self.event);
    }
}
