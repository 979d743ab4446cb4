//! Files of words that definitions name: Milvus's file resources.
//!
//! What an analyzer finds must never change, so a stored definition contains the files that it names
//! (see [`crate::version`]). Nothing here reads a file.

use std::collections::BTreeMap;

use holdfast_types::FieldSchema;
use serde_json::Value;

use crate::{definition::DEFINITION_BYTES_MAX, params::InvalidAnalyzer, version};

/// The types of tokenizers and filters that take a file, each with its parameter.
const PARAMETERS: [(&str, &str); 4] = [
    ("jieba", "extra_dict_file"),
    ("stop", "stop_words_file"),
    ("decompounder", "word_list_file"),
    ("synonym", "synonyms_file"),
];
/// Maximum total size of a definition's files, counting a file once per reference.
const BYTES_MAX: usize = 2 << 20;

/// The contents of files, by the names of their resources.
pub type Contents = BTreeMap<String, String>;

/// A file as a definition names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedFile {
    /// The name of the file resource.
    pub resource_name: String,
    /// The last component of the file's path.
    pub file_name: String,
}

/// Returns the files that a client's definition refers to. An invalid definition is reported only
/// when its analyzer is built.
#[must_use]
pub fn named_in(definition: &str) -> Vec<NamedFile> {
    let mut named = Vec::new();
    if definition.len() <= DEFINITION_BYTES_MAX
        && let Ok(mut value) = serde_json::from_str(definition)
    {
        for_each_file(&mut value, "", &mut |_, file| {
            named.extend(NamedFile::read(file).ok());
        });
    }
    named
}

/// Returns the files that a field's analyzer definition refers to, in either its stored or its
/// original form.
#[must_use]
pub fn named_by(field: &FieldSchema) -> Vec<NamedFile> {
    version::as_sent(field).map_or(Vec::new(), named_in)
}

/// Replaces each file in the definition at `path` by the list of its lines that are not blank.
pub(crate) fn insert(
    definition: &mut Value,
    path: &str,
    contents: &Contents,
) -> Result<(), InvalidAnalyzer> {
    let mut bytes = 0;
    let mut refusal = None;
    let mut lines = |file: &Value| -> Result<Value, String> {
        let name = NamedFile::read(file)?.resource_name;
        let content = contents.get(&name);
        let content = content.ok_or_else(|| format!("file resource: {name} not found"))?;
        bytes += content.len();
        if bytes > BYTES_MAX {
            return Err(format!(
                "the files of a definition have at most {BYTES_MAX} bytes together"
            ));
        }
        let lines = content.trim_start_matches('\u{feff}').lines();
        Ok(lines.filter(|line| !line.trim().is_empty()).collect())
    };
    for_each_file(definition, path, &mut |path, file| match lines(file) {
        Ok(lines) => *file = lines,
        Err(problem) => {
            refusal.get_or_insert_with(|| InvalidAnalyzer::new(path, problem));
        }
    });
    refusal.map_or(Ok(()), Err)
}

/// Calls `each` with the path and the value of every parameter that takes a file. The limit of the
/// JSON parser on nesting also limits this recursion.
fn for_each_file(value: &mut Value, path: &str, each: &mut dyn FnMut(&str, &mut Value)) {
    match value {
        Value::Object(entries) => {
            let of_type =
                |(name, _): &(&str, &str)| entries.get("type").is_some_and(|it| it == name);
            let parameter = PARAMETERS.into_iter().find(of_type).map(|(_, key)| key);
            for (key, value) in entries {
                if parameter == Some(key.as_str()) {
                    each(&format!("{path}.{key}"), value);
                } else if value.is_object() || value.is_array() {
                    for_each_file(value, &format!("{path}.{key}"), each);
                }
            }
        }
        Value::Array(items) => {
            for (at, item) in items
                .iter_mut()
                .enumerate()
                .filter(|(_, it)| it.is_object())
            {
                for_each_file(item, &format!("{path}[{at}]"), each);
            }
        }
        _ => {}
    }
}

impl NamedFile {
    fn read(file: &Value) -> Result<Self, String> {
        let text = |key: &str| {
            let text = file.get(key).and_then(Value::as_str).map(str::to_owned);
            text.ok_or_else(|| format!("must be an object whose `{key}` is a string"))
        };
        match text("type")?.as_str() {
            "remote" => Ok(Self {
                resource_name: text("resource_name")?,
                file_name: text("file_name")?,
            }),
            "local" => Err("files of the server's machine are not read; register it with add_file_resource, and name it with the type `remote`".to_owned()),
            other => Err(format!("unsupported file type {other}; there is only `remote`")),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::{DataType, FieldId};

    use super::*;
    use crate::{Analyzer, FieldAnalyzer};

    const FILE: &str = r#"{"type": "remote", "resource_name": "definition", "file_name": "f"}"#;

    fn contents(content: &str) -> Contents {
        Contents::from([("definition".to_owned(), content.to_owned())])
    }

    fn terms(analyzer: &Analyzer, text: &str) -> String {
        Vec::from_iter(analyzer.tokens(text).into_iter().map(|it| it.text)).join(" ")
    }

    #[test]
    fn four_parts_take_a_file() {
        let filter = |params: &str| {
            format!(r#"{{"tokenizer": "standard", "filter": [{{{params}: {FILE}}}]}}"#)
        };
        let jieba = format!(
            r#"{{"tokenizer": {{"type": "jieba", "dict": [], "hmm": false, "mode": "exact", "extra_dict_file": {FILE}}}}}"#
        );
        for (definition, content, text, expected) in [
            (
                filter(r#""type": "stop", "stop_words": ["a"], "stop_words_file""#),
                "\u{feff}b\r\n\ne\u{301}",
                "a b c é",
                "c",
            ),
            (
                filter(r#""type": "decompounder", "word_list_file""#),
                "dampf\nschiff\n",
                "dampfschiff",
                "dampf schiff",
            ),
            (
                filter(r#""type": "synonym", "expand": false, "synonyms_file""#),
                "tv => television\n",
                "my tv",
                "my television",
            ),
            (jieba, "向量 5 n\n数据库\n", "向量数据库", "向量 数据库"),
        ] {
            let analyzer = Analyzer::with_files(&definition, &contents(content)).unwrap();
            assert_eq!(terms(&analyzer, text), expected, "{definition}");
            let refusal = Analyzer::new(&definition).unwrap_err();
            assert!(refusal.problem.contains("not found"), "{refusal}");
        }
    }

    #[test]
    fn a_stored_definition_has_its_files() {
        let sent = format!(
            r#"{{"tokenizer":"standard","filter":[{{"type":"stop","stop_words_file":{FILE}}}]}}"#
        );
        let mut field = FieldSchema::plain(FieldId(101), "text", DataType::VarChar);
        field.type_params = vec![
            ("enable_analyzer".to_owned(), "true".to_owned()),
            ("analyzer_params".to_owned(), sent.clone()),
        ];
        let original = field.clone();
        version::assign_with_files(&mut field, &contents("a\n,\"definition\":"));
        let opening =
            r#"{"analyzer_version":2,"files":[["definition","a\n,\"definition\":"]],"definition":"#;
        assert_eq!(field.type_params[1].1, format!("{opening}{sent}}}"));
        assert_eq!(
            terms(FieldAnalyzer::of(&field).unwrap().for_name(None), "a b"),
            "b"
        );
        assert_eq!(named_by(&field)[0].file_name, "f");
        version::hide(&mut field);
        assert_eq!(field, original);
    }
}
