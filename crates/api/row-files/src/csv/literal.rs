//! Lists and objects as Python, NumPy and DuckDB print them into a cell: `['a', None]`, `[0.5 2. ]`,
//! `{'page': 1, 'text': a}`.

use std::borrow::Cow;

use serde_json::{Value, value::RawValue};

use crate::json::checked;

/// Maximum nesting depth of lists and objects.
const DEPTH_MAX: usize = 64;
const NULLS: [&str; 5] = ["None", "NULL", "null", "nan", "NaN"];

/// Converts a cell's literal to JSON. All strings in it must be quoted.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub fn as_json(text: &str) -> Result<Cow<'_, str>, String> {
    translate(text, None)
}

/// Converts a cell's literal to JSON, for a field that supplies the type of the values nested
/// `depth` brackets deep. Those values become strings, so they need no quotes.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub(super) fn as_typed_json(text: &str, depth: usize) -> Result<Cow<'_, str>, String> {
    translate(text, Some(depth))
}

fn translate(text: &str, typed_depth: Option<usize>) -> Result<Cow<'_, str>, String> {
    let problem = match checked(text) {
        Ok(json) => return Ok(json.into()),
        Err(problem) => problem,
    };
    let mut reader = Reader {
        rest: text,
        json: String::new(),
        typed_depth,
    };
    if text.starts_with(['[', '{']) && reader.value(0).is_some() && reader.rest.is_empty() {
        Ok(reader.json.into())
    } else if reader.rest.starts_with("...") {
        Err(
            "NumPy has printed ... in place of most elements: write Parquet, or call tolist() on each array first".to_owned(),
        )
    } else {
        Err(problem)
    }
}

struct Reader<'t> {
    rest: &'t str,
    json: String,
    typed_depth: Option<usize>,
}

impl<'t> Reader<'t> {
    fn value(&mut self, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            None
        } else if self.take('[') {
            self.items(['[', ']'], |reader| reader.value(depth + 1))
        } else if self.take('{') {
            self.items(['{', '}'], |reader| reader.member(depth + 1))
        } else if self.rest.starts_with(['\'', '"']) {
            self.quoted()
        } else if self.typed_depth == Some(depth) {
            self.bare_text()
        } else {
            self.word()
        }
    }

    /// Parses a bracketed list. Commas must be between all items or none, so `[0,5 1,5]` is not
    /// four numbers.
    fn items(
        &mut self,
        [open, close]: [char; 2],
        item: impl Fn(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.json.push(open);
        if !self.take(close) {
            item(self)?;
            let mut has_commas = None;
            while !self.take(close) {
                let has_comma = self.take(',');
                if *has_commas.get_or_insert(has_comma) != has_comma {
                    return None;
                }
                self.json.push(',');
                item(self)?;
            }
        }
        self.json.push(close);
        Some(())
    }

    /// Parses one key-value pair. The keys of a sparse vector have no quotes, and DuckDB's maps use
    /// `=`.
    fn member(&mut self, depth: usize) -> Option<()> {
        self.rest = self.rest.trim_start();
        if self.rest.starts_with(['\'', '"']) {
            self.quoted()?;
        } else {
            let key = self.until(|c| !c.is_alphanumeric() && c != '_')?;
            self.push_text(key);
        }
        self.json.push(':');
        (self.take(':') || self.take('=')).then(|| self.value(depth))?
    }

    fn quoted(&mut self) -> Option<()> {
        let mut chars = self.rest.chars();
        let quote = chars.next()?;
        let mut text = String::new();
        loop {
            text.push(match chars.next()? {
                '\\' => escaped(&mut chars)?,
                end if end == quote => break,
                other => other,
            });
        }
        self.rest = chars.as_str();
        self.push_text(&text);
        // `'it''s'` is not two texts.
        self.rest
            .starts_with(|c| ends_word(c) || c == ':' || c == '=')
            .then_some(())
    }

    /// Parses an unquoted string. DuckDB quotes only strings that contain brackets, quotes or
    /// separators.
    fn bare_text(&mut self) -> Option<()> {
        let text = self.until(|c| ",]}".contains(c))?.trim_end();
        let is_word = |word: &str| {
            word.parse::<f64>().is_ok()
                || NULLS.contains(&word)
                || ["True", "False", "..."].contains(&word)
        };
        let may_be_numpy =
            text.contains(char::is_whitespace) && text.split_whitespace().all(is_word);
        if may_be_numpy || text.contains(['\'', '"', '[', '{', '(']) {
            return None;
        }
        if NULLS.contains(&text) {
            self.json.push_str("null");
        } else {
            self.push_text(text);
        }
        Some(())
    }

    fn word(&mut self) -> Option<()> {
        match self.until(ends_word)? {
            "True" | "true" => self.json.push_str("true"),
            "False" | "false" => self.json.push_str("false"),
            word if NULLS.contains(&word) => self.json.push_str("null"),
            word => {
                // A list of NumPy's numbers has `np.float32(0.5)`, and an array has `2.` and `1.e-05`.
                let call = word
                    .strip_prefix("np.")
                    .and_then(|call| call.strip_suffix(')')?.split_once('('));
                let mut number = call.map_or(word, |(_, number)| number).replace(".e", ".0e");
                if number.ends_with('.') {
                    number.push('0');
                }
                self.json
                    .push_str(serde_json::from_str::<&RawValue>(&number).ok()?.get());
            }
        }
        Some(())
    }

    /// Consumes characters until `is_end` matches. `None` if there are none, or if they are an
    /// ellipsis for omitted values.
    fn until(&mut self, is_end: impl Fn(char) -> bool) -> Option<&'t str> {
        let (taken, rest) = self.rest.split_at(self.rest.find(is_end)?);
        if taken.is_empty() || taken.starts_with("...") {
            return None;
        }
        self.rest = rest;
        Some(taken)
    }

    /// Skips white space, and takes this character if it is next.
    fn take(&mut self, wanted: char) -> bool {
        self.rest = self.rest.trim_start();
        let rest = self.rest.strip_prefix(wanted);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn push_text(&mut self, text: &str) {
        self.json.push_str(&Value::from(text).to_string());
    }
}

fn ends_word(c: char) -> bool {
    c.is_whitespace() || ",]}".contains(c)
}

/// Decodes the escape sequence after a backslash, as Python's `repr` writes it.
fn escaped(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let digits = match chars.next()? {
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        same @ ('\\' | '\'' | '"') => return Some(same),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => return None,
    };
    let code = (0..digits).try_fold(0, |code, _| Some(16 * code + chars.next()?.to_digit(16)?));
    char::from_u32(code?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_tools_print_becomes_json() {
        for (text, json) in [
            ("[ 0.5 -2.\n 1.e-05]", "[0.5,-2.0,1.0e-05]"),
            ("[np.float32(0.5), nan]", "[0.5,null]"),
            (r#"['a\xe9\n' "it's"]"#, r#"["aé\n","it's"]"#),
            ("{'a': [True], 7: None}", r#"{"a":[true],"7":null}"#),
        ] {
            assert_eq!(as_json(text).as_deref(), Ok(json));
        }
        let texts = as_typed_json(r"[New York, 007, True, 'it\'s']", 1);
        assert_eq!(texts.as_deref(), Ok(r#"["New York","007","True","it's"]"#));
    }

    #[test]
    fn what_is_ambiguous_or_incomplete_is_refused() {
        for text in [
            "[0,5 1,5]",
            "[1,]",
            "[a]",
            "['it''s']",
            "[1",
            "[1] 2",
            "[inf]",
            "True",
        ] {
            assert!(as_json(text).is_err(), "{text}");
        }
        assert!(as_json(&"[".repeat(100_000)).is_err());
        assert!(
            as_json("[1. ... 2.]")
                .unwrap_err()
                .contains("NumPy has printed")
        );
        assert!(as_typed_json("[1 2]", 1).is_err());
    }
}
