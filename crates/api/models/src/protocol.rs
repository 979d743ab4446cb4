//! Requests to model servers, and their responses. Errors are sentences about the server.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::{
    Model, Provider,
    embedding::{EmbeddingModel, Protocol},
};

/// The path of the rerank endpoint.
pub(crate) const RERANK: &str = "/rerank";

/// Maximum number of texts in one call. Servers refuse more than they are set up for: 32 unless an
/// operator of Text Embeddings Inference changed it.
pub(crate) fn texts_max(model: &Model) -> usize {
    let usual = match model.provider {
        Provider::Vllm => 128,
        Provider::Tei => 32,
    };
    model.batch_max.unwrap_or(usual).clamp(1, 1_024)
}

/// The request for the relevance of texts.
pub(crate) fn rerank(model: &Model, query: &str, texts: &[String]) -> Json {
    match model.provider {
        Provider::Vllm if model.name.is_empty() => json!({"query": query, "documents": texts}),
        Provider::Vllm => json!({"model": model.name, "query": query, "documents": texts}),
        Provider::Tei => json!({"query": query, "texts": texts, "truncate": true}),
    }
}

/// The scores in an answer, in the order of the texts.
pub(crate) fn scores(provider: Provider, answer: &[u8], count: usize) -> Result<Vec<f32>, String> {
    #[derive(Deserialize)]
    struct Results {
        results: Vec<Relevance>,
    }
    #[derive(Deserialize)]
    struct Relevance {
        index: Option<usize>,
        #[serde(alias = "relevance_score")]
        score: Option<f32>,
    }
    let found = match provider {
        Provider::Vllm => read::<Results>(answer)?.results,
        Provider::Tei => read(answer)?,
    };
    // An omitted score means 0. But if all are omitted, the server must use another key for them.
    if !found.is_empty() && found.iter().all(|it| it.score.is_none()) {
        return Err("unexpected answer: missing field `score`".to_owned());
    }
    // Results are sorted by score, so their position says nothing about their text.
    let scores = found
        .iter()
        .map(|it| (it.index.unwrap_or(0), it.score.unwrap_or(0.0)));
    in_order(scores, count)
}

/// Puts the answers for `count` texts at their indexes. Each text must have exactly one.
fn in_order<T: Clone>(
    answers: impl Iterator<Item = (usize, T)>,
    count: usize,
) -> Result<Vec<T>, String> {
    let mut places = vec![None; count];
    let mut is_repeated = false;
    for (index, answer) in answers {
        is_repeated |= places
            .get_mut(index)
            .ok_or(TOO_MANY)?
            .replace(answer)
            .is_some();
    }
    match Option::from_iter(places) {
        None => Err(TOO_FEW.to_owned()),
        Some(_) if is_repeated => Err(TOO_MANY.to_owned()),
        Some(all) => Ok(all),
    }
}

const TOO_MANY: &str = "it answers for more texts than it was sent";
const TOO_FEW: &str = "it does not answer for every text";

/// The request for the vectors of texts.
pub(crate) fn embed(
    model: &EmbeddingModel,
    texts: &[String],
) -> Result<Vec<u8>, serde_json::Error> {
    #[derive(Serialize)]
    struct OpenAi<'a> {
        model: &'a str,
        input: &'a [String],
        #[serde(skip_serializing_if = "Option::is_none")]
        dimensions: Option<usize>,
        #[serde(skip_serializing_if = "Option::is_none")]
        user: Option<&'a str>,
    }
    #[derive(Serialize)]
    struct Tei<'a> {
        inputs: &'a [String],
        truncate: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        truncation_direction: Option<&'a str>,
    }
    match &model.protocol {
        Protocol::Local(_) => Err(serde::ser::Error::custom("a local model has no server")),
        Protocol::OpenAi {
            name,
            asks_dim,
            user,
        } => serde_json::to_vec(&OpenAi {
            model: name,
            input: texts,
            dimensions: asks_dim.then_some(model.dim),
            user: user.as_deref(),
        }),
        Protocol::Tei {
            truncate,
            direction,
        } => serde_json::to_vec(&Tei {
            inputs: texts,
            truncate: *truncate,
            truncation_direction: direction.as_deref(),
        }),
    }
}

/// The vectors in an answer, in the order of the texts.
pub(crate) fn vectors(
    model: &EmbeddingModel,
    answer: &[u8],
    count: usize,
) -> Result<Vec<Vec<f32>>, String> {
    #[derive(Deserialize)]
    struct Results {
        data: Vec<Embedding>,
    }
    #[derive(Deserialize)]
    struct Embedding {
        index: Option<usize>,
        embedding: Vec<f32>,
    }
    let vectors = match model.protocol {
        Protocol::Local(_) => return Err("a local model has no server".to_owned()),
        Protocol::Tei { .. } => read::<Vec<Vec<f32>>>(answer)?,
        Protocol::OpenAi { .. } => {
            let data = read::<Results>(answer)?.data;
            // Servers built on protobuf omit an index of 0, and some omit all.
            let has_indexes = data.iter().any(|it| it.index.is_some());
            let vectors = data.into_iter().enumerate().map(|(position, it)| {
                let omitted = if has_indexes { 0 } else { position };
                (it.index.unwrap_or(omitted), it.embedding)
            });
            in_order(vectors, count)?
        }
    };
    if vectors.len() > count {
        return Err(TOO_MANY.to_owned());
    }
    if vectors.len() < count || vectors.iter().any(Vec::is_empty) {
        return Err(TOO_FEW.to_owned());
    }
    Ok(vectors)
}

/// Parses a JSON response. A number that is too large for its type is an error.
fn read<'a, T: Deserialize<'a>>(answer: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(answer).map_err(|e| {
        if e.is_data() {
            format!("unexpected answer: {e}")
        } else {
            format!("its answer can't be read as JSON: {e}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omitted_index_or_score_is_zero() {
        let read = |answer: &str| scores(Provider::Tei, answer.as_bytes(), 3);
        let answer = r#"[{"index": 2, "score": 0.9}, {"score": 0.5}, {"index": 1}]"#;
        assert_eq!(read(answer), Ok(vec![0.5, 0.0, 0.9]));
        assert!(read(r#"[{"score": 0.9}, {"score": 0.5}, {"score": 0.1}]"#).is_err());
        assert!(read(r#"[{"index": 0}, {"index": 1}, {"index": 2}]"#).is_err());
    }
}
