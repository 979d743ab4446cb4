//! Parameters of reads that are not built and would change the result. They are refused, so that no
//! client mistakes one result for the other. Parameters that only make a search faster in
//! Milvus, such as `hints`, are accepted without effect.

use holdfast_proto::kv::Params;
use holdfast_types::Failure;

use super::plan::unsupported;

/// A key, and what it asks for.
type Parameter = (&'static str, &'static str);

const PARAMETERS: [Parameter; 4] = [
    (
        "json_path",
        "grouping by a separate path, write it in group_by_field, as in meta[\"color\"]",
    ),
    ("json_type", "grouping by JSON values cast to a type"),
    ("strict_cast", "grouping by JSON values cast to a type"),
    ("order_by_fields", "ordering search results by fields"),
];

/// Among those of the ranking of a hybrid search, besides [`PARAMETERS`].
const OF_HYBRID_SEARCH: [Parameter; 2] = [
    ("group_by_field", "grouping in a hybrid search"),
    ("group_by_fields", "grouping in a hybrid search"),
];

const OF_QUERY: [Parameter; 3] = [
    ("order_by_fields", "ordering query results by fields"),
    ("group_by_fields", "grouping query results"),
    ("group_by_field", "grouping query results"),
];

/// Refuses parameters of a search that would otherwise be ignored.
pub(crate) fn check(params: &Params) -> Result<(), Failure> {
    refuse(params, &PARAMETERS)
}

/// The same for the ranking of a hybrid search.
pub(crate) fn check_hybrid(params: &Params) -> Result<(), Failure> {
    if params.boolean("iterator")? == Some(true) {
        return Err(params.invalid("iterator", "iterators don't go with a hybrid search"));
    }
    refuse(params, &OF_HYBRID_SEARCH)?;
    check(params)
}

/// The same for a query.
pub(crate) fn check_query(params: &Params) -> Result<(), Failure> {
    refuse(params, &OF_QUERY)
}

fn refuse(params: &Params, parameters: &[Parameter]) -> Result<(), Failure> {
    let asked = |key: &str| params.text(key).is_some_and(|text| !text.is_empty());
    match parameters.iter().find(|(key, _)| asked(key)) {
        Some((key, what)) => Err(unsupported(&format!("{key}: {what}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::kv::pair;
    use holdfast_types::Code;

    use super::*;

    #[test]
    fn parameters_that_would_be_ignored_are_refused_by_name() {
        let given = |key: &str, value: &str| {
            let params = Params::new("search_params", &[pair(key, value)]).unwrap();
            check(&params)
        };
        for (key, _) in PARAMETERS {
            let failure = given(key, "x").expect_err(key);
            assert_eq!(failure.code, Code::Unsupported);
            assert!(failure.message.starts_with(key), "{failure}");
            assert_eq!(given(key, ""), Ok(()));
        }
        assert_eq!(given("hints", "iterative_filter"), Ok(()));
    }
}
