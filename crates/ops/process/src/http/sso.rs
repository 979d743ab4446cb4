//! `/ui/sso`: the steps of single sign-on in the console, whose user has not logged in yet.

use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, State},
    http::{Extensions, StatusCode, header::CACHE_CONTROL},
    response::{IntoResponse, Response},
    routing::get,
};
use holdfast_access::oidc::{Provider, Tokens};
use holdfast_admission::Entrance;
use holdfast_runtime::Secret;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Endpoints;

const REQUEST_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Step {
    Authorize {
        redirect_uri: String,
    },
    Redeem {
        code: Secret,
        verifier: Secret,
        redirect_uri: String,
    },
    Refresh {
        refresh_token: Secret,
    },
}

pub(super) fn routes() -> Router<Endpoints> {
    Router::new()
        .route("/ui/sso", get(offered).post(take_step))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
}

fn provider_of(endpoints: &Endpoints) -> Option<(&Entrance, &Provider)> {
    let entrance = endpoints.api.entrance.get()?;
    Some((entrance, entrance.gate.console_provider()?))
}

async fn offered(State(endpoints): State<Endpoints>) -> Json<Value> {
    Json(json!({"is_offered": provider_of(&endpoints).is_some()}))
}

async fn take_step(
    State(endpoints): State<Endpoints>,
    extensions: Extensions,
    Json(step): Json<Step>,
) -> Response {
    let Some((entrance, provider)) = provider_of(&endpoints) else {
        let why = "this process is starting, or has no single sign-on: set auth.oidc.client_id\n";
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    match answer(provider, step).await {
        Ok(answer) => ([(CACHE_CONTROL, "no-store")], Json(answer)).into_response(),
        Err(why) => {
            entrance.record_failed_login("SingleSignOn", None, &extensions);
            (StatusCode::BAD_REQUEST, format!("{why}\n")).into_response()
        }
    }
}

async fn answer(provider: &Provider, step: Step) -> Result<Value, String> {
    let Tokens {
        id_token,
        expires_in,
        refresh_token,
    } = match step {
        Step::Authorize { redirect_uri } => {
            let begun = provider.authorize(&redirect_uri).await?;
            let verifier = begun.verifier.reveal();
            return Ok(json!({"url": begun.url, "state": begun.state, "verifier": verifier}));
        }
        Step::Redeem {
            code,
            verifier,
            redirect_uri,
        } => provider.redeem(&code, &verifier, &redirect_uri).await?,
        Step::Refresh { refresh_token } => provider.refresh(&refresh_token).await?,
    };
    Ok(json!({
        "id_token": id_token.reveal(),
        "expires_in": expires_in.as_secs(),
        "refresh_token": refresh_token.as_ref().map(Secret::reveal),
    }))
}
