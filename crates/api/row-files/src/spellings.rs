//! Vectors and arrays as other programs write them in a text. They are read only where a field's type says
//! what the text is.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

/// The JSON list for `[.5, 1]`, `[0.5 1. ]`, `{0.5,1}`, `0.5,1`, or little-endian floats in base64.
#[must_use]
pub fn vector_as_json(text: &str) -> Option<String> {
    let text = text.trim();
    let numbers: Vec<f64> = match BASE64_STANDARD.decode(text) {
        Ok(bytes) => {
            let (floats, []) = bytes.as_chunks() else {
                return None;
            };
            floats
                .iter()
                .map(|it| f32::from_le_bytes(*it).into())
                .collect()
        }
        Err(_) => {
            let inner = between(text, '[', ']')
                .or_else(|| between(text, '{', '}'))
                .unwrap_or(text)
                .trim();
            // Commas are between all numbers or between none, so `0,5 1,5` is not four numbers.
            let words: Vec<&str> = if inner.contains(',') {
                inner.split_terminator(',').collect()
            } else {
                inner.split_whitespace().collect()
            };
            words
                .iter()
                .map(|word| word.trim().parse().ok())
                .collect::<Option<_>>()?
        }
    };
    (numbers.len() > 1 && numbers.iter().all(|it| it.is_finite()))
        .then(|| Value::from(numbers).to_string())
}

/// The JSON object for pgvector's `{1:0.5,7:2}/100`, whose indices begin at 1.
pub(crate) fn sparsevec_as_json(text: &str) -> Option<String> {
    let (entries, dimension) = text.rsplit_once('/')?;
    let dimension: u32 = dimension.parse().ok()?;
    let entry = |entry: &str| {
        let (index, value) = entry.split_once(':')?;
        let index = index
            .parse::<u32>()
            .ok()
            .filter(|it| (1..=dimension).contains(it))?;
        Some(format!(
            "\"{}\":{}",
            index - 1,
            value.parse::<serde_json::Number>().ok()?
        ))
    };
    let entries: Vec<String> = between(entries, '{', '}')?
        .split_terminator(',')
        .map(entry)
        .collect::<Option<_>>()?;
    Some(format!("{{{}}}", entries.join(",")))
}

/// The JSON list of strings for an array of PostgreSQL, such as `{a,"b, c",NULL}`.
pub(crate) fn postgres_array_as_json(text: &str) -> Option<String> {
    let mut chars = between(text, '{', '}')?.chars().peekable();
    let mut items = Vec::new();
    while chars.peek().is_some() {
        let mut item = String::new();
        let is_quoted = chars.next_if_eq(&'"').is_some();
        if is_quoted {
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => item.push(chars.next()?),
                    other => item.push(other),
                }
            }
        } else {
            while let Some(next) = chars.next_if(|c| !",{}\" ".contains(*c)) {
                item.push(next);
            }
        }
        if chars.next().is_some_and(|next| next != ',') {
            return None;
        }
        items.push((is_quoted || item != "NULL").then_some(item));
    }
    Some(Value::from(items).to_string())
}

fn between(text: &str, open: char, close: char) -> Option<&str> {
    text.strip_prefix(open)?.strip_suffix(close)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_gives_the_same_values() {
        for text in ["[.5, 1,]", "[0.5 1. ]", "{0.5,1}", "0.5, 1", "AAAAPwAAgD8="] {
            assert_eq!(vector_as_json(text).as_deref(), Some("[0.5,1.0]"), "{text}");
        }
        assert_eq!(
            sparsevec_as_json("{1:0.5,7:2}/7").unwrap(),
            r#"{"0":0.5,"6":2}"#
        );
        assert_eq!(
            postgres_array_as_json(r#"{None,"a, \"b",NULL,"NULL"}"#).unwrap(),
            r#"["None","a, \"b",null,"NULL"]"#
        );
    }

    #[test]
    fn a_doubtful_text_is_not_read() {
        for text in ["0,5 1,5", "[1,,2]", "[1, 2", "[1, nan]", "[1 ... 2]", ""] {
            assert_eq!(vector_as_json(text), None, "{text}");
        }
        assert_eq!(sparsevec_as_json("{0:1}/7"), None);
        for text in ["{{1},{2}}", r#"{"a": 1}"#, "{'a', 'b'}"] {
            assert_eq!(postgres_array_as_json(text), None, "{text}");
        }
    }

    #[test]
    fn any_short_text_is_refused_or_becomes_json() {
        let alphabet: Vec<char> = "1,:\"\\}/é ".chars().collect();
        for mut number in 0..alphabet.len().pow(5) {
            let inner: String = (0..5)
                .map(|_| {
                    let next = alphabet[number % alphabet.len()];
                    number /= alphabet.len();
                    next
                })
                .collect();
            let text = format!("{{{inner}}}");
            for json in [
                vector_as_json(&text),
                postgres_array_as_json(&text),
                sparsevec_as_json(&format!("{text}/99")),
            ]
            .into_iter()
            .flatten()
            {
                assert!(serde_json::from_str::<Value>(&json).is_ok(), "{text}");
            }
        }
    }
}
