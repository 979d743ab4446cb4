//! The filter of a request.

use std::{collections::HashMap, sync::Arc};

use holdfast_expr::{Blobs, ExprError, Predicate, Sample};
use holdfast_meta::CollectionMeta;
use holdfast_proto::{
    milvus::schema::{TemplateValue, template_value::Val},
    template,
};
use holdfast_runtime::blocking::run_in_place;
use holdfast_types::{Failure, Zone};
use prost::Message;

use crate::read::memory::ReadMemory;

/// What a client can do if there is no memory for a filter.
const REMEDY: &str = "filter: send fewer values or conditions at a time, or raise memory_budget";
/// What the message for a wrong filter begins with.
pub(crate) const NO_PLAN: &str = "failed to create query plan";
/// Maximum bytes of a filter that an error message quotes.
const SHOWN_BYTES_MAX: usize = 256;
/// The size up to which a filter counts as short. Parsing a longer one may take more than 0.1 ms.
const SHORT_TEXT: usize = 4 << 10;

/// Parses a filter and resolves its types; `None` if every row passes. The memory for that is
/// reserved in `memory` first. Times without an offset are in `zone`.
pub(crate) fn parse(
    text: &str,
    mut templates: HashMap<String, TemplateValue>,
    meta: &CollectionMeta,
    zone: &Zone,
    memory: &mut ReadMemory,
) -> Result<Option<Arc<Predicate>>, Failure> {
    // A filter with a million values takes a second, and a regular expression milliseconds.
    let is_long = text.len() > SHORT_TEXT || are_long(&templates) || text.contains('~');
    run_in_place(is_long, || {
        let blobs = take_blobs(&mut templates, memory)?;
        memory.reserve(template::domain_bytes(&templates), REMEDY)?;
        let params = template::to_domain(templates)?;
        memory.reserve(holdfast_expr::parse_bytes(text, &params), REMEDY)?;
        let mut predicate = holdfast_expr::parse_in(text, &meta.schema, &params, &blobs, zone)
            .map_err(|e| refused(text, &e))?;
        if meta.missing_keys_differ() {
            predicate = predicate.with_missing_keys_different();
        }
        Ok((!predicate.is_always_true()).then(|| Arc::new(seeded(predicate))))
    })
}

fn are_long(templates: &HashMap<String, TemplateValue>) -> bool {
    // The first test is cheap, because it does not visit each number of a list.
    template::domain_bytes(templates) > SHORT_TEXT as u64
        || templates.values().map(Message::encoded_len).sum::<usize>() > SHORT_TEXT
}

fn refused(text: &str, error: &ExprError) -> Failure {
    let shown = &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)];
    let more = if shown.len() < text.len() { "…" } else { "" };
    let message = format!(
        "{NO_PLAN}: cannot parse expression: {shown}{more}: {} (position {})",
        error.message, error.position
    );
    Failure::new(error.code, message)
}

/// Removes the templates whose values are bytes, and returns these.
fn take_blobs(
    templates: &mut HashMap<String, TemplateValue>,
    memory: &mut ReadMemory,
) -> Result<Blobs, Failure> {
    let mut blobs = Blobs::new();
    for (name, value) in &*templates {
        if let Some(Val::BytesVal(bytes)) = &value.val {
            // One copy here, and one on the way to the nodes.
            memory.reserve(2 * bytes.len() as u64, REMEDY)?;
            blobs.insert(name.clone(), bytes[..].into());
        }
    }
    templates.retain(|name, _| !blobs.contains_key(name));
    Ok(blobs)
}

/// Gives the sample of a filter its random seed.
fn seeded(filter: Predicate) -> Predicate {
    let Some(sample) = filter.sample() else {
        return filter;
    };
    let (_, seed) = uuid::Uuid::new_v4().as_u64_pair();
    filter.with_sample(Sample { seed, ..sample })
}

/// Combines filters with a logical AND.
pub(crate) fn all(filters: Vec<Predicate>) -> Predicate {
    let mut parts = Vec::new();
    for filter in filters {
        match filter {
            Predicate::Const(true) => {}
            Predicate::Const(false) => return filter,
            Predicate::And(inner) => parts.extend(inner),
            other => parts.push(other),
        }
    }
    match parts.len() {
        0 | 1 => parts.pop().unwrap_or(Predicate::Const(true)),
        _ => Predicate::And(parts),
    }
}
