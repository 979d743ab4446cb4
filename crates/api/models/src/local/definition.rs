//! Completes the parameters of a new function with a local model, so that they and the model's hash decide
//! its vectors on every server.

use holdfast_types::{Code, Failure, FunctionSchema};

use super::{
    Choice, Loaded,
    config::{Reading, TOKENS_MAX},
};
use crate::embedding::{INGESTION_PROMPT, LOWER_CASE, SEARCH_PROMPT, is_recorded};

/// How the part of a function's description begins that names what had to be guessed.
const GUESSED: &str = "Guessed for the model:";

/// Records the model's name and hash, and how its authors meant it to be run. The description of the
/// function gets a sentence about what the model's files don't say.
///
/// A function that names a hash was completed before, perhaps by an earlier release, and may be that of
/// stored vectors. It goes on reading texts as it did.
pub(crate) fn complete(
    function: &mut FunctionSchema,
    choice: &Choice,
    model: &Loaded,
) -> Result<(), Failure> {
    let config = &model.config;
    let mut reading = choice.reading(config.usual);
    if choice.hash.is_none() {
        reading.lowers = choice.lowers.unwrap_or(config.lowers);
        let mut guesses = Vec::new();
        if choice.pooling.or(config.pooling).is_none() {
            guesses.push(format!("pooling is {}", reading.pooling));
        }
        let wanted = choice.tokens.or(config.tokens);
        reading.tokens = wanted.unwrap_or(reading.tokens).min(TOKENS_MAX);
        if wanted != Some(reading.tokens) {
            guesses.push(format!("max_tokens is {}", reading.tokens));
        }
        if !add_prompts(function, model)? {
            guesses.push(format!("it needs no {INGESTION_PROMPT} or {SEARCH_PROMPT}"));
        }
        if !guesses.is_empty() && !function.description.contains(GUESSED) {
            let guesses = guesses.join("; ");
            tracing::warn!(
                model = model.name,
                guesses,
                "a model's files don't say how to run it"
            );
            let described = format!(
                "{} {GUESSED} {guesses}. If its authors say otherwise, set these parameters.",
                function.description
            );
            described.trim_start().clone_into(&mut function.description);
        }
    }
    record(function, model, reading);
    Ok(())
}

/// Adds those of the model's own prompts that the function does not set. Returns whether either names any.
fn add_prompts(function: &mut FunctionSchema, model: &Loaded) -> Result<bool, Failure> {
    let own = model.config.prompts.clone().unwrap_or_default();
    let mut is_known = model.config.prompts.is_some();
    for (key, own) in [(INGESTION_PROMPT, own.stored), (SEARCH_PROMPT, own.query)] {
        let given = function.param(key);
        is_known |= given.is_some();
        if !model.config.pools_prompts && !given.unwrap_or(&own).is_empty() {
            return Err(Failure::new(
                Code::Unsupported,
                format!(
                    "local model {}: it leaves prompts out of its pooling, which is not built; run it on a model server",
                    model.name
                ),
            ));
        }
        if given.is_none() && !own.is_empty() {
            function.params.push((key.to_owned(), own));
        }
    }
    Ok(is_known)
}

/// Leaves out a pooling and a length that the hashed files give anyway, so that two functions with the
/// same vectors have the same parameters.
fn record(function: &mut FunctionSchema, model: &Loaded, reading: Reading) {
    let usual = model.config.usual;
    let pooling = (reading.pooling != usual.pooling).then(|| reading.pooling.to_string());
    let tokens = (reading.tokens != usual.tokens).then(|| reading.tokens.to_string());
    function.params.retain(|(key, _)| is_recorded(key));
    for (key, value) in [
        ("model_name", Some(model.name.clone())),
        ("model_hash", Some(model.hash.clone())),
        ("pooling", pooling),
        ("max_tokens", tokens),
        (LOWER_CASE, reading.lowers.then(|| "true".to_owned())),
    ] {
        let params = &mut function.params;
        params.retain(|(name, _)| !name.eq_ignore_ascii_case(key));
        params.extend(value.map(|value| (key.to_owned(), value)));
    }
}
