//! `/api-keys`: lists, creates and drops the keys that programs use instead of a password.

use std::time::Duration;

use axum::{
    Extension, Json,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
};
use holdfast_access::{Access, Account, Directory, Principal, credentials::Credentials};
use holdfast_admission::audit::Class;
use holdfast_types::{Code, Failure};
use serde::{Deserialize, Serialize};

use super::guard::{DENIED, Guard, Opened, Sender, Visitor};

/// Longest time until a key expires.
const EXPIRES_IN_MAX: Duration = Duration::from_secs(3_660 * 24 * 3_600);

type Refusal = (StatusCode, String);

/// A key as it is shown. The key itself is shown only once, when it is created.
#[derive(Debug, Serialize)]
pub(super) struct ShownKey {
    id: String,
    user: String,
    description: String,
    /// In Unix milliseconds.
    expires: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
}

/// The key that a request wants.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WantedKey {
    /// The user that it authenticates as; by default, the sender of the request.
    #[serde(default)]
    user: Option<String>,
    #[serde(with = "humantime_serde")]
    expires_in: Duration,
    #[serde(default)]
    description: String,
}

/// Lists the keys of the user, and for an admin those of all users.
pub(super) async fn list(
    State(guard): State<Guard>,
    Extension(visitor): Extension<Visitor>,
    Extension(sender): Extension<Sender>,
) -> Result<Json<Vec<ShownKey>>, Refusal> {
    let (opened, user) = (opened(&guard)?, user(&visitor)?);
    opened.record(("ListApiKeys", Class::Access), &visitor, sender, "", "ok");
    let directory = opened.gate.access().directory();
    let accounts = directory.accounts();
    let shown = accounts.filter(|a| user.is_admin() || a.user.name == user.user.name);
    let keys = shown.flat_map(|account| {
        account.user.keys.iter().map(|key| ShownKey {
            id: key.id.clone(),
            user: account.user.name.clone(),
            description: key.description.clone(),
            expires: key.expires,
            key: None,
        })
    });
    Ok(Json(keys.collect()))
}

/// Creates a key. This requires a password, so that a stolen key is useless once it expires.
pub(super) async fn create(
    State(guard): State<Guard>,
    Extension(visitor): Extension<Visitor>,
    Extension(sender): Extension<Sender>,
    headers: HeaderMap,
    Json(wanted): Json<WantedKey>,
) -> Result<Json<ShownKey>, Refusal> {
    let (opened, user) = (opened(&guard)?, user(&visitor)?);
    let name = wanted.user.as_ref().unwrap_or(&user.user.name).clone();
    let call = ("CreateApiKey", Class::Access);
    let record = |result| opened.record(call, &visitor, sender, &name, result);
    let sent = headers.get(header::AUTHORIZATION);
    let sent = sent
        .and_then(|value| value.to_str().ok())
        .and_then(Credentials::parse);
    if !matches!(sent, Some(Credentials::Password { .. })) {
        record(DENIED);
        let why = "an API key can't make others: log in with a password\n";
        return Err((StatusCode::FORBIDDEN, why.to_owned()));
    }
    let WantedKey {
        user: _,
        expires_in,
        description,
    } = wanted;
    if expires_in.is_zero() || expires_in > EXPIRES_IN_MAX {
        let why = "expires_in: it must be above 0s and at most 3660days, such as 90days\n";
        return Err((StatusCode::BAD_REQUEST, why.to_owned()));
    }
    if !user.is_admin() && name != user.user.name {
        record(DENIED);
        return Err(only_admins());
    }
    let now = opened.gate.clock().unix_ms();
    let expires = now + u64::try_from(expires_in.as_millis()).unwrap_or(u64::MAX / 2);
    let access: &Access = opened.gate.access();
    let made = access.create_key(&name, &description, expires, now).await;
    record(result(made.as_ref().err()));
    let made = made.map_err(refusal)?;
    Ok(Json(ShownKey {
        id: made.id,
        user: name,
        description,
        expires,
        key: Some(made.key.reveal().to_owned()),
    }))
}

/// Drops a key by its id.
pub(super) async fn drop(
    State(guard): State<Guard>,
    Extension(visitor): Extension<Visitor>,
    Extension(sender): Extension<Sender>,
    Path(id): Path<String>,
) -> Result<StatusCode, Refusal> {
    let (opened, user) = (opened(&guard)?, user(&visitor)?);
    let access = opened.gate.access();
    let owner = owner(&access.directory(), &id);
    let owner = owner.filter(|owner| user.is_admin() || *owner == user.user.name);
    let Some(owner) = owner else {
        let why = "there is no API key with this id\n";
        return Err((StatusCode::NOT_FOUND, why.to_owned()));
    };
    let dropped = access.drop_key(&owner, &id).await;
    let call = ("DropApiKey", Class::Access);
    opened.record(
        call,
        &visitor,
        sender,
        &owner,
        result(dropped.as_ref().err()),
    );
    dropped.map_err(refusal)?;
    Ok(StatusCode::NO_CONTENT)
}

/// The user whose key has this id.
fn owner(directory: &Directory, id: &str) -> Option<String> {
    let mut accounts = directory.accounts();
    let found = accounts.find(|account| account.user.keys.iter().any(|key| key.id == id));
    found.map(|account| account.user.name.clone())
}

fn opened(guard: &Guard) -> Result<&Opened, Refusal> {
    let starting = || "the process is starting\n".to_owned();
    let opened = guard.opened();
    opened.ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, starting()))
}

fn user(visitor: &Visitor) -> Result<&Account, Refusal> {
    match visitor {
        Visitor::User(Principal::Account(account, _)) => Ok(account),
        Visitor::User(Principal::Anybody) => {
            let why = "nobody has to log in here: set auth.enabled = true first\n";
            Err((StatusCode::CONFLICT, why.to_owned()))
        }
        Visitor::Stranger | Visitor::Operator => Err(only_admins()),
    }
}

fn only_admins() -> Refusal {
    let why = "only an admin may do this for others\n";
    (StatusCode::FORBIDDEN, why.to_owned())
}

fn refusal(failure: Failure) -> Refusal {
    let status = match failure.code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::QuotaExceeded | Code::NotPrimary => StatusCode::CONFLICT,
        _ => {
            tracing::error!(error = %failure, "an API key can't be changed");
            let why = "the metadata store does not answer, try again later\n";
            return (StatusCode::SERVICE_UNAVAILABLE, why.to_owned());
        }
    };
    (status, failure.message + "\n")
}

fn result(failure: Option<&Failure>) -> &'static str {
    failure.map_or("ok", |failure| failure.code.name())
}
