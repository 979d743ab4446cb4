//! The analyzers of a field: one for all rows, or several, chosen by the value of another field.

use std::{collections::HashMap, sync::Arc};

use holdfast_types::FieldSchema;

use crate::{
    Analyzer, definition,
    params::{InvalidAnalyzer, Param},
    recent::Recent,
    version,
};

/// Type parameter with the definition of the only analyzer.
pub(crate) const ONE: &str = "analyzer_params";
/// The type parameter that defines several analyzers for one field.
pub(crate) const SEVERAL: &str = "multi_analyzer_params";
/// The name of the analyzer for rows that select no known analyzer.
const DEFAULT: &str = "default";

/// The analyzers of one field.
#[derive(Clone, Debug)]
pub enum FieldAnalyzer {
    /// A single analyzer for all rows.
    One(Analyzer),
    /// Several analyzers, of which each row selects one.
    Several(MultiAnalyzer),
}

/// A set of named analyzers. Each row selects one by the value of another field.
#[derive(Clone, Debug)]
pub struct MultiAnalyzer(Arc<Names>);

#[derive(Debug)]
struct Names {
    by_field: String,
    default: Analyzer,
    /// The analyzers, by name and by alias.
    analyzers: HashMap<String, Analyzer>,
}

impl FieldAnalyzer {
    /// Builds a field's analyzers from its stored type parameters. Without a definition, it gets
    /// the standard analyzer.
    ///
    /// # Errors
    /// As [`Analyzer::new`]. Also fails if both `analyzer_params` and `multi_analyzer_params` are
    /// given, or the latter is incomplete. The caller must check that the selecting field exists.
    pub fn of(field: &FieldSchema) -> Result<Self, InvalidAnalyzer> {
        let param = |name| {
            let found = field.type_params.iter().find(|(key, _)| key == name);
            found.map(|(_, value)| value.as_str())
        };
        match (param(ONE), param(SEVERAL)) {
            (Some(_), Some(_)) => Err(InvalidAnalyzer::new(
                SEVERAL,
                format!("cannot be used together with {ONE}"),
            )),
            (one, None) => Analyzer::stored(one.unwrap_or_default()).map(Self::One),
            (None, Some(several)) => MultiAnalyzer::stored(several).map(Self::Several),
        }
    }

    /// Returns the analyzer named `name`. Falls back to the default analyzer if the name is `None`
    /// or unknown.
    #[must_use]
    pub fn for_name(&self, name: Option<&str>) -> &Analyzer {
        match self {
            Self::One(analyzer) => analyzer,
            Self::Several(MultiAnalyzer(names)) => name
                .and_then(|name| names.analyzers.get(name))
                .unwrap_or(&names.default),
        }
    }

    /// The field whose value names the analyzer of a row, if there are several.
    #[must_use]
    pub fn by_field(&self) -> Option<&str> {
        match self {
            Self::One(_) => None,
            Self::Several(MultiAnalyzer(names)) => Some(&names.by_field),
        }
    }
}

impl MultiAnalyzer {
    /// The analyzers that the stored text of `multi_analyzer_params` describes.
    fn stored(params: &str) -> Result<Self, InvalidAnalyzer> {
        static RECENT: Recent<MultiAnalyzer> = Recent::new();
        RECENT.get(params, || Self::read(params))
    }

    fn read(params: &str) -> Result<Self, InvalidAnalyzer> {
        let (sent, rules) = version::read(params, SEVERAL)?;
        let files = version::files(params, SEVERAL)?;
        let (value, rules) = definition::json(sent, SEVERAL, rules, &files)?;
        let all = Param {
            path: SEVERAL.to_owned(),
            value: &value,
            rules,
        };
        let params = all.object()?;
        params.only(&["analyzers", "by_field", "alias"])?;
        let by_field = params.required("by_field")?.text()?.to_owned();
        let definitions = params.required("analyzers")?;
        let mut analyzers = HashMap::new();
        for (name, definition) in definitions.object()?.entries() {
            let chain = definition::chain(&definition.object()?)?;
            analyzers.insert(name.to_owned(), Analyzer::from_chain(chain, rules.version));
        }
        let Some(default) = analyzers.get(DEFAULT).cloned() else {
            let problem = "`default` is missing: the analyzer of rows that name no other";
            return Err(definitions.invalid(problem));
        };
        if let Some(aliases) = params.get("alias") {
            for (alias, name) in aliases.object()?.entries() {
                let analyzer = match analyzers.get(name.text()?) {
                    Some(analyzer) => analyzer.clone(),
                    // Releases without analyzer versions refuse an alias of an unknown analyzer.
                    None if rules.is_first() => {
                        return Err(name.invalid("names no analyzer of this field"));
                    }
                    // Use the default, as for a row that names the unknown analyzer directly.
                    None => default.clone(),
                };
                analyzers.entry(alias.to_owned()).or_insert(analyzer);
            }
        }
        Ok(Self(Arc::new(Names {
            by_field,
            default,
            analyzers,
        })))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::{DataType, FieldId};

    use super::*;

    fn field(params: &[(&str, &str)]) -> Result<FieldAnalyzer, InvalidAnalyzer> {
        let mut field = FieldSchema::plain(FieldId(101), "text", DataType::VarChar);
        field.type_params = params
            .iter()
            .map(|&(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        FieldAnalyzer::of(&field)
    }

    fn terms(analyzer: &Analyzer, text: &str) -> Vec<String> {
        analyzer.tokens(text).into_iter().map(|t| t.text).collect()
    }

    #[test]
    fn a_field_without_parameters_has_the_standard_analyzer() {
        let field = field(&[("max_length", "100")]).unwrap();
        assert_eq!(field.by_field(), None);
        assert_eq!(
            terms(field.for_name(Some("x")), "The Dogs"),
            ["the", "dogs"]
        );
    }

    #[test]
    fn a_row_names_its_analyzer() {
        let params = r#"{
            "by_field": "language",
            "analyzers": {
                "english": {"type": "english"},
                "default": {"tokenizer": "whitespace"}
            },
            "alias": {"en": "english"}
        }"#;
        let field = field(&[(SEVERAL, params)]).unwrap();
        assert_eq!(field.by_field(), Some("language"));
        for name in ["english", "en"] {
            assert_eq!(terms(field.for_name(Some(name)), "The Dogs"), ["dog"]);
        }
        for name in [Some("klingon"), None] {
            assert_eq!(terms(field.for_name(name), "The Dogs"), ["The", "Dogs"]);
        }
    }

    #[test]
    fn incomplete_definitions_are_refused() {
        #[track_caller]
        fn check(params: &[(&str, &str)], expect: &str) {
            assert_eq!(field(params).unwrap_err().to_string(), expect);
        }
        check(
            &[(ONE, "{}"), (SEVERAL, "{}")],
            "multi_analyzer_params: cannot be used together with analyzer_params",
        );
        check(
            &[(SEVERAL, r#"{"analyzers": {"default": {}}}"#)],
            "multi_analyzer_params: `by_field` is missing",
        );
        check(
            &[(
                SEVERAL,
                r#"{"by_field": "l", "analyzers": {"en": {"type": 1}}}"#,
            )],
            "multi_analyzer_params.analyzers.en.type: must be a string, not a number",
        );
        check(
            &[(SEVERAL, r#"{"by_field": "l", "analyzers": {"en": {}}}"#)],
            "multi_analyzer_params.analyzers: `default` is missing: the analyzer of rows that name no other",
        );
        check(
            &[(
                SEVERAL,
                r#"{"by_field": "l", "analyzers": {"default": {}}, "alias": {"a": "b"}}"#,
            )],
            "multi_analyzer_params.alias.a: names no analyzer of this field",
        );
    }
}
