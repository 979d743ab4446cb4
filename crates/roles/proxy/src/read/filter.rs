//! The filter of a request.

use std::{collections::HashMap, sync::Arc};

use holdfast_expr::Predicate;
use holdfast_proto::{milvus::schema::TemplateValue, template};
use holdfast_runtime::blocking::run_in_place;
use holdfast_types::{Coded, CollectionSchema, Failure};

/// Parsing a longer text may take more than a tenth of a millisecond.
const SHORT_TEXT: usize = 4 << 10;

/// Parses a filter and resolves its types; `None` when every row passes.
pub(crate) fn parse(
    text: &str,
    templates: HashMap<String, TemplateValue>,
    schema: &CollectionSchema,
) -> Result<Option<Arc<Predicate>>, Failure> {
    // A filter with a million values takes a second.
    let is_long = text.len() > SHORT_TEXT || !templates.is_empty();
    run_in_place(is_long, || {
        let params = template::to_domain(templates)?;
        let predicate = holdfast_expr::parse(text, schema, &params)
            .map_err(|e| e.to_failure().within("failed to create query plan"))?;
        Ok((!predicate.is_always_true()).then(|| Arc::new(predicate)))
    })
}

/// The condition that a row passes if it passes both.
pub(crate) fn both(first: Option<&Predicate>, second: &Predicate) -> Predicate {
    let parts = first.map_or(&[][..], Predicate::conjuncts).iter();
    let parts: Vec<Predicate> = parts.chain(second.conjuncts()).cloned().collect();
    match parts.as_slice() {
        [only] => only.clone(),
        _ if parts.iter().any(Predicate::is_always_false) => Predicate::Const(false),
        _ => Predicate::And(parts),
    }
}
