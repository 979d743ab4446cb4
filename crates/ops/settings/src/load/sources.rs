//! Sources of settings, and the conversion of their values to the type that each key needs: a size
//! with a unit becomes a number, words separated by commas become a list, and the value of a text
//! key stays text. The key's default tells its type.

use std::collections::BTreeMap;
use std::path::Path;

use bytesize::ByteSize;
use figment::{
    Error, Metadata, Profile, Provider,
    error::Origin,
    providers::{Data, Env, Format},
    value::{Dict, Map, Value},
};
use serde::de::DeserializeOwned;

/// Prefix of environment variables.
pub(super) const ENVIRONMENT: &str = "HOLDFAST_";
/// The `HOLDFAST_` variables that are not settings: they tell commands which server to ask and how
/// to log in, and the Python package which binary to run.
const NO_SETTINGS: [&str; 4] = ["server", "token_file", "ca_file", "bin"];

/// TOML files. Figment's own provider would add the crate `toml_edit`.
pub(super) struct Toml;

impl Toml {
    /// The file at this very path, which must exist. By default Figment also looks in parent folders, and ignores a
    /// missing file.
    pub(super) fn at(path: &Path) -> Data<Self> {
        Self::file(path).search(false).required(true)
    }
}

impl Format for Toml {
    type Error = toml::de::Error;

    const NAME: &'static str = "TOML";

    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, toml::de::Error> {
        toml::from_str(text)
    }
}

/// The table and the key of a setting that is accepted and ignored. Processes of 0.7.0 need it, and share
/// their file with newer ones during an upgrade.
pub(super) const WITHOUT_EFFECT: (&str, &str) = ("auth", "require_history_privilege");

fn remove_without_effect(given: &mut Dict) {
    let (table, key) = WITHOUT_EFFECT;
    if let Some(Value::Dict(_, table)) = given.get_mut(table) {
        table.remove(key);
    }
}

/// A source whose values are converted to the types of their keys.
pub(super) struct Coerced<'d, P> {
    pub(super) source: P,
    pub(super) defaults: &'d Dict,
}

impl<P: Provider> Provider for Coerced<'_, P> {
    fn metadata(&self) -> Metadata {
        self.source.metadata()
    }

    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        let mut data = self.source.data()?;
        for given in data.values_mut() {
            remove_without_effect(given);
            coerce(given, self.defaults);
        }
        Ok(data)
    }
}

/// Converts values in place. A value that cannot be converted stays as it is and is refused later,
/// together with its key.
fn coerce(given: &mut Dict, defaults: &Dict) {
    for (key, value) in given {
        let coerced = match (defaults.get(key), &mut *value) {
            (_, Value::Dict(_, given)) => {
                let defaults = table_defaults(defaults, key, given.keys().map(String::as_str));
                coerce(given, &defaults);
                None
            }
            (Some(Value::Num(..)), Value::String(_, text)) if is_size(key) => bytes(text),
            (Some(Value::Array(..)), Value::String(_, text)) => Some(list(text)),
            _ => None,
        };
        if let Some(coerced) = coerced {
            *value = coerced;
        }
    }
}

/// The defaults of a table within `parent`, in which the keys `given` are set.
fn table_defaults<'k>(parent: &Dict, table: &str, given: impl Iterator<Item = &'k str>) -> Dict {
    // The operator names the tables in `auth.issuers`, and each has the defaults of `auth.oidc`.
    if table == "issuers"
        && let Some(oidc) = parent.get("oidc")
    {
        return given.map(|name| (name.to_owned(), oidc.clone())).collect();
    }
    parent
        .get(table)
        .and_then(Value::as_dict)
        .cloned()
        .unwrap_or_default()
}

/// Whether a key is a size in bytes, such as `segment_bytes` or `scrub_bytes_per_second`.
pub(super) fn is_size(key: &str) -> bool {
    key.split('_').any(|word| word == "bytes")
}

fn bytes(text: &str) -> Option<Value> {
    let size = text.parse::<ByteSize>().ok()?;
    Some(size.as_u64().into())
}

fn list(text: &str) -> Value {
    let words = text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().into()
}

/// The environment variables that are settings: `HOLDFAST_WAL__SEGMENT_BYTES` is `segment_bytes` in
/// `wal`.
pub(super) struct Environment<'d> {
    variables: Env,
    defaults: &'d Dict,
}

impl<'d> Environment<'d> {
    pub(super) fn new(defaults: &'d Dict) -> Self {
        Self {
            variables: Env::prefixed(ENVIRONMENT).ignore(&NO_SETTINGS).split("__"),
            defaults,
        }
    }
}

impl Provider for Environment<'_> {
    fn metadata(&self) -> Metadata {
        self.variables.metadata()
    }

    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        let mut given = Dict::new();
        let variables = self.variables.iter();
        // In this order, the variable of a table comes before those of its keys.
        let variables = BTreeMap::from_iter(variables.map(|(key, text)| (key.into_string(), text)));
        for (key, text) in variables {
            insert_variable(&mut given, self.defaults, &key, &text);
        }
        remove_without_effect(&mut given);
        Ok(Profile::Default.collect(given))
    }
}

/// Adds one variable. If its key takes text, the value stays text even if it looks like something
/// else: a node may be called `7`.
fn insert_variable(given: &mut Dict, defaults: &Dict, key: &str, text: &str) {
    let Some((table, rest)) = key.split_once('.') else {
        let value: Value = text.parse().expect("every text parses as a value");
        let default = defaults.get(key);
        let takes_text = matches!(default, None | Some(Value::String(..) | Value::Empty(..)));
        let is_text = matches!(value, Value::String(..));
        let value = if takes_text && !is_text {
            text.trim().into()
        } else {
            value
        };
        given.insert(key.to_owned(), value);
        return;
    };
    let defaults = table_defaults(defaults, table, rest.split('.').take(1));
    let inner = given.entry(table.to_owned()).or_insert_with(Dict::new);
    // If the variable of the table itself was set to something that is not a table, that value
    // stays and is refused.
    if let Value::Dict(_, inner) = inner {
        insert_variable(inner, &defaults, rest, text);
    }
}

/// The error's text, with a hint about the expected value where the text alone does not help.
pub(super) fn explain(error: &Error, defaults: &Dict) -> String {
    let mut default = None;
    let mut table = Some(defaults);
    for part in &error.path {
        default = table.and_then(|table| table.get(part));
        table = default.and_then(Value::as_dict);
    }
    let key = error.path.last().map_or("", String::as_str);
    let hint = match default {
        Some(Value::String(_, default)) if key.ends_with("_address") => {
            format!("; it takes an IP address and a port, such as {default}")
        }
        Some(Value::Num(..)) if is_size(key) => {
            "; it takes bytes, such as 67108864 or \"64MiB\"".to_owned()
        }
        _ => String::new(),
    };
    format!("{}{}{hint}", error.kind, place(error))
}

/// The key that an error is about, and the source that has set it.
fn place(error: &Error) -> String {
    let key = match error.path.join(".") {
        key if key.is_empty() => key,
        key => format!(" for key {key:?}"),
    };
    // The last source overrides the others, among which are the defaults.
    let Some(Origin { metadata, .. }) = error.origins().last() else {
        return key;
    };
    match &metadata.source {
        Some(file) => format!("{key} in {file} {}", metadata.name),
        None => format!("{key} in {}", metadata.name),
    }
}

#[cfg(test)]
mod tests {
    use figment::{Figment, providers::Serialized, util::dict};

    use super::*;

    fn defaults() -> Dict {
        dict![
            "wal" => dict![
                "segment_bytes" => 1_u64,
                "copies" => 3_u64,
                "password" => figment::value::Empty::None,
            ],
            "node" => "",
            "roles" => Vec::<String>::new(),
            "is_on" => false,
        ]
    }

    /// Checks the value that a variable is converted to.
    #[track_caller]
    fn check(key: &str, text: &str, expect: impl Into<Value>) {
        let defaults = defaults();
        let mut given = Dict::new();
        insert_variable(&mut given, &defaults, key, text);
        coerce(&mut given, &defaults);
        let given = Value::from(given);
        assert_eq!(given.find_ref(key), Some(&expect.into()));
    }

    #[test]
    fn variables_are_converted_to_the_type_of_their_key() {
        check("roles", "query-node", vec!["query-node"]);
        check("roles", "log-node, worker", vec!["log-node", "worker"]);
        check("roles", r#"["query-node"]"#, vec!["query-node"]);
        check("wal.segment_bytes", "64MiB", 64_u64 << 20);
        check("wal.segment_bytes", "4096", 4096_u64);
        check("wal.segment_bytes", "lots", "lots");
        check("wal.copies", "3KiB", "3KiB");
        check("node", "7", "7");
        check("node", "007", "007");
        check("node", r#""n-1""#, "n-1");
        check("wal.password", "1234", "1234");
        check("is_on", "true", true);
    }

    #[test]
    fn files_may_use_units_too() {
        let given = dict!["wal" => dict!["segment_bytes" => "1.5GiB"]];
        let defaults = defaults();
        let source = Serialized::globals(given);
        let coerced = Figment::from(Coerced {
            source,
            defaults: &defaults,
        });
        let bytes: u64 = coerced.extract_inner("wal.segment_bytes").unwrap();
        assert_eq!(bytes, 3 << 29);
    }
}
