//! Changes of properties: keys to set and keys to remove.

use holdfast_node_api::coordinator::{AlterParams, Pair};
use holdfast_proto::{
    kv::{self, Params},
    milvus::common::KeyValuePair,
};
use holdfast_types::Failure;

/// The change that a request asks for: keys to set or keys to remove. Both at once, or neither, are
/// refused.
///
/// `path` is the name of `set` in the request.
pub(super) fn change(
    path: &str,
    set: &[KeyValuePair],
    remove: Vec<String>,
) -> Result<AlterParams, Failure> {
    if set.is_empty() && remove.is_empty() {
        return Err(Failure::invalid(format!(
            "{path}, delete_keys: no properties or delete keys provided"
        )));
    }
    if !set.is_empty() && !remove.is_empty() {
        return Err(Failure::invalid(format!(
            "cannot provide both DeleteKeys and {path}"
        )));
    }
    if set.iter().any(|pair| pair.key.is_empty()) || remove.iter().any(String::is_empty) {
        return Err(Failure::invalid(format!(
            "{path}, delete_keys: a key must not be empty"
        )));
    }
    Params::new(path, set)?;
    Ok(AlterParams {
        set: Pair::list(kv::to_domain(set)),
        remove,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_sets_keys_or_removes_keys() {
        let pairs = [kv::pair("a", "1"), kv::pair("b", "2")];
        let set = change("properties", &pairs, vec![]).unwrap();
        assert_eq!(
            Pair::tuples(&set.set),
            [
                ("a".to_owned(), "1".to_owned()),
                ("b".to_owned(), "2".to_owned())
            ]
        );
        assert_eq!(
            change("properties", &[], vec!["a".to_owned()])
                .unwrap()
                .remove,
            ["a"]
        );
    }

    #[test]
    fn an_empty_change_a_mixed_one_and_an_empty_key_are_refused() {
        #[track_caller]
        fn check(set: &[(&str, &str)], remove: &[&str], expect: &str) {
            let pairs = kv::to_wire(set.iter().copied());
            let remove = remove.iter().map(|&k| k.to_owned()).collect();
            assert_eq!(
                change("properties", &pairs, remove).unwrap_err().message,
                expect
            );
        }
        check(
            &[],
            &[],
            "properties, delete_keys: no properties or delete keys provided",
        );
        check(
            &[("a", "1")],
            &["b"],
            "cannot provide both DeleteKeys and properties",
        );
        check(
            &[("", "1")],
            &[],
            "properties, delete_keys: a key must not be empty",
        );
        check(
            &[("a", "1"), ("a", "2")],
            &[],
            "properties.a: given twice, as \"1\" and as \"2\"",
        );
    }
}
