//! Checks that a `match` on a data type has no catch-all arm, so that the compiler flags the
//! `match` when a type is added.

use crate::sources::Source;

const TYPES: [&str; 3] = ["DataType::", "Category::", "VectorType::"];

/// Finds catch-all arms that follow an arm which names a data type. Arms with a guard or with
/// `None` hide no type from the compiler, and are allowed. The text must be formatted by `rustfmt`;
/// its tests are skipped.
#[must_use]
pub fn check(Source { path, text }: Source<'_>) -> Vec<String> {
    let lines: Vec<&str> = text.lines().take_while(|l| *l != "mod tests {").collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let names_type = |line: &str| {
        let pattern = line.split("=>").flat_map(|p| p.split(" if ")).next();
        pattern.is_some_and(|p| TYPES.iter().any(|name| p.contains(name)))
    };
    let mut findings = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some((pattern, _)) = line.split_once(" =>") else {
            continue;
        };
        let is_harmless = [" if ", "None", " ) "].map(|part| format!("{pattern} ").contains(part));
        let before = lines[..at].iter().rev().filter(|l| !l.is_empty());
        let mut arms = before.take_while(|l| indent(l) >= indent(line));
        if !is_harmless.contains(&true)
            && !names_type(line)
            && arms.any(|l| indent(l) == indent(line) && names_type(l))
        {
            let advice = "a catch-all arm over data types; list them, or match on their `Category`";
            findings.push(format!("{path}:{}: {advice}", at + 1));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_arms_that_hide_a_type_are_found() {
        let found = |first: &str, last: &str| {
            let text =
                &format!("match t {{\n    {first} => {{\n        1\n    }}\n    {last} => 2,\n}}");
            check(Source { path: "x.rs", text }).len()
        };
        for last in ["_", "other", "Some(t)", "(Value::Int(_), _)"] {
            assert_eq!(found("DataType::Bool", last), 1, "{last}");
        }
        for last in ["Category::Text", "_ if is_null", "None", ")"] {
            assert_eq!(found("Category::Bool", last), 0, "{last}");
        }
        assert_eq!(found("Some(f) if f.t == DataType::Bool", "_"), 0);
    }
}
