//! A mock model server with OpenAI's protocol. A text has two numbers, and each model arranges them in its own
//! way, so a vector shows which text and which model it came from.

use axum::{Json, Router, routing::post};
use holdfast_sim_os::Machine;
use serde_json::{Value, json};

use crate::stores::{PORT, serve};

/// The names of the models. Their vectors have different dimensions.
pub(crate) const MODELS: [&str; 2] = ["first", "second"];

/// The vector that a model gives a text.
pub(crate) fn vector(model: &str, text: &str) -> Vec<f32> {
    let mut numbers = text.split(' ').map(|word| word.parse().unwrap_or(0.0));
    let [a, b] = [(); 2].map(|()| numbers.next().unwrap_or(0.0));
    if model == MODELS[0] {
        vec![a, b]
    } else {
        vec![-b, -a, 1.0]
    }
}

/// Starts the server on a machine that no fault reaches, and returns its URL.
pub(crate) fn start() -> String {
    let embed = |Json(request): Json<Value>| async move {
        let model = request["model"].as_str().unwrap_or_default();
        let texts = request["input"].as_array().into_iter().flatten();
        let answer = |(index, text): (usize, &Value)| json!({"index": index, "embedding": vector(model, text.as_str().unwrap_or_default())});
        let data = Vec::from_iter(texts.enumerate().map(answer));
        // A model takes its time, and writes get in between.
        tokio::time::sleep(std::time::Duration::from_millis(30)).await;
        Json(json!({ "data": data }))
    };
    let routes = Router::new().route("/embeddings", post(embed));
    let machine: Machine = serve("model-server", |listener| {
        axum::serve(listener, routes).into_future()
    });
    format!("http://{}:{PORT}", machine.ip())
}
