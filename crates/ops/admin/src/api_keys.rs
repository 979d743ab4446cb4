//! Lists, creates and drops the keys that programs use instead of a password.

use std::{sync::Arc, time::Duration};

use holdfast_access::Account;
use holdfast_proto::admin::{Empty, NewApiKey};
use holdfast_types::Failure;
use humantime_serde::re::humantime::parse_duration;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::Status;

use crate::api::{Context, Refusal};

/// Longest time until a key expires.
const EXPIRES_IN_MAX: Duration = Duration::from_secs(3_660 * 24 * 3_600);

/// An API key, without its secret.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ApiKey {
    id: String,
    user: String,
    description: String,
    /// In Unix milliseconds.
    expires: u64,
}

/// A new API key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CreatedApiKey {
    #[serde(flatten)]
    about: ApiKey,
    /// The secret, which is shown only once.
    key: String,
}

/// Lists the caller's API keys. An admin gets the keys of all users.
pub(crate) fn list(cx: &Context<'_>) -> Result<Vec<ApiKey>, Refusal> {
    let me = account(cx)?;
    let directory = cx.entrance.gate.access().directory();
    let users = directory.accounts().map(|account| &account.user);
    let users = users.filter(|user| me.is_admin() || user.name == me.user.name);
    let keys = users.flat_map(|user| {
        user.keys.iter().map(|key| ApiKey {
            id: key.id.clone(),
            user: user.name.clone(),
            description: key.description.clone(),
            expires: key.expires,
        })
    });
    Ok(keys.collect())
}

/// Creates an API key. The caller must log in with a password, so that a stolen key or token is
/// useless once it expires.
pub(crate) async fn create(cx: &mut Context<'_>, new: NewApiKey) -> Result<CreatedApiKey, Refusal> {
    let me = account(cx)?.user.name.clone();
    let user = new.user.as_ref().unwrap_or(&me);
    record(cx, user, None);
    if cx.caller.principal().api_key().is_some() {
        let why = "an API key can't make others: log in with a password";
        return Err(Status::permission_denied(why).into());
    }
    if cx.caller.principal().sso_name().is_some() {
        let why = "a token of the identity provider can't make API keys: log in with a password";
        return Err(Status::permission_denied(why).into());
    }
    if !cx.caller.is_admin() && *user != me {
        return Err(Status::permission_denied("only an admin may do this for others").into());
    }
    let time = parse_duration(&new.expires_in).unwrap_or_default();
    if time.is_zero() || time > EXPIRES_IN_MAX {
        let why = "expires_in: it must be above 0s and at most 3660days, such as 90days";
        return Err(Failure::invalid(why).into());
    }
    let gate = &cx.entrance.gate;
    let description = &new.description;
    let now = gate.clock().unix_ms();
    let expires = now + u64::try_from(time.as_millis()).unwrap_or(u64::MAX / 2);
    let made = gate.access().create_key(user, description, expires, now);
    let made = made.await?;
    record(cx, user, Some(made.id.clone()));
    let key = made.key.reveal().to_owned();
    let about = ApiKey {
        id: made.id,
        user: user.clone(),
        description: description.clone(),
        expires,
    };
    Ok(CreatedApiKey { about, key })
}

pub(crate) async fn drop(cx: &mut Context<'_>, id: String) -> Result<Empty, Refusal> {
    let key = list(cx)?.into_iter().find(|key| key.id == id);
    let owner = key.as_ref().map(|key| key.user.as_str());
    let owner = owner.ok_or_else(|| Status::not_found("there is no API key with this id"))?;
    record(cx, owner, Some(id.clone()));
    cx.entrance.gate.access().drop_key(owner, &id).await?;
    Ok(Empty {})
}

fn account<'c>(cx: &'c Context<'_>) -> Result<&'c Arc<Account>, Status> {
    let why = "nobody has to log in here: set auth.enabled = true first";
    let account = cx.caller.principal().account();
    account.ok_or_else(|| Status::failed_precondition(why))
}

fn record(cx: &mut Context<'_>, owner: &str, id: Option<String>) {
    if let Some(pending) = &mut cx.event {
        pending.event.subject = owner.to_owned();
        pending.event.details.extend(id.map(|id| ("id", id)));
    }
}
