//! The memory that parsing a filter takes, found from its tokens before it is used.
//!
//! The length of the text says little: `1,` has two bytes and takes over a hundred, and each use of a
//! template copies its value. `tests/memory.rs` compares these numbers with what is allocated.

use std::collections::HashMap;

use holdfast_geometry::SpatialCondition;
use holdfast_types::Value;

use crate::{
    Regex,
    lexer::{Lexer, Symbol, Token},
};

/// A literal: its slot in a list of the syntax tree, which may be half empty, and its value.
const LITERAL_BYTES: u64 = 160;
/// A name or a keyword, with the condition that it is part of.
const WORD_BYTES: u64 = 512;
/// An interval: its comparison may become seven.
const INTERVAL_BYTES: u64 = 2_048;
/// An operator: the box of its operands in each tree.
const OPERATOR_BYTES: u64 = 192;
/// A list, or a path: each begins with room for four.
const BRACKET_BYTES: u64 = 384;
/// A list within the list of an `in`: it becomes a comparison, with a copy of the path.
const EQUALITY_BYTES: u64 = 1_024;
/// A byte of WKT: every fourth one may begin a member of a collection.
const GEOMETRY_BYTE_BYTES: u64 = 48;
/// A byte of a string: the string may be half empty, and is copied.
const STRING_BYTE_BYTES: u64 = 3;
/// A byte of a `like` pattern: every other one may begin a piece.
const PATTERN_BYTE_BYTES: u64 = 160;
/// A value in the copy of a template: there, converted to the type of a field, and in a set.
const COPIED_VALUE_BYTES: u64 = 96;

/// The maximum memory that [`crate::parse`] takes for this filter, which is also enough for its
/// predicate. Takes time linear in the size of the text and the values.
#[must_use]
pub fn parse_bytes(text: &str, params: &HashMap<String, Value>) -> u64 {
    let mut copies: HashMap<&str, u64> = HashMap::new();
    let mut lexer = Lexer::new(text);
    let mut total = 0_u64;
    let mut before = None;
    let mut is_pattern = false;
    let mut is_regex = false;
    let mut is_geometry = false;
    let mut lists = ListsOfIn::default();
    // The parser ends at the same error.
    while let Ok((_, token)) = lexer.next() {
        total = total.saturating_add(geometry_bytes(&token, params, &mut is_geometry));
        total = total.saturating_add(EQUALITY_BYTES * lists.begun_by(&token, params));
        let mut string = |text: &str| match std::mem::take(&mut is_pattern) {
            _ if std::mem::take(&mut is_regex) => Regex::bytes_max(text) as u64,
            true => LITERAL_BYTES + PATTERN_BYTE_BYTES * text.len() as u64,
            false => LITERAL_BYTES + STRING_BYTE_BYTES * text.len() as u64,
        };
        let bytes = match &token {
            Token::End => break,
            Token::Int(_) | Token::Float(_) => LITERAL_BYTES,
            Token::Str(text) => string(text),
            Token::Word(name) if before == Some(Symbol::BraceOpen) => match params.get(*name) {
                Some(Value::Str(text)) => string(text),
                Some(value) => *copies.entry(*name).or_insert_with(|| copy_bytes(value)),
                None => 0,
            },
            Token::Word("and" | "AND" | "or" | "OR") => OPERATOR_BYTES,
            Token::Word("interval" | "INTERVAL") => INTERVAL_BYTES,
            Token::Word(word) => {
                is_pattern |= matches!(*word, "like" | "LIKE");
                WORD_BYTES + STRING_BYTE_BYTES * word.len() as u64
            }
            Token::Symbol(Symbol::Matches | Symbol::MatchesNot) => {
                is_regex = true;
                OPERATOR_BYTES
            }
            Token::Symbol(Symbol::BracketOpen) => BRACKET_BYTES,
            Token::Symbol(
                Symbol::Comma
                | Symbol::BracketClose
                | Symbol::BraceClose
                | Symbol::ParenOpen
                | Symbol::ParenClose,
            ) => 0,
            // The sign of a number in a list.
            Token::Symbol(Symbol::Minus) if before == Some(Symbol::Comma) => 0,
            Token::Symbol(_) => OPERATOR_BYTES,
        };
        total = total.saturating_add(bytes);
        before = match token {
            Token::Symbol(symbol) => Some(symbol),
            _ => None,
        };
    }
    total
}

/// Finds the lists within the list of an `in`.
#[derive(Default)]
struct ListsOfIn<'p> {
    /// The number of open brackets, while the right side of an `in` is read.
    depth: Option<usize>,
    /// The number of lists within each template, which is counted only once.
    of_templates: HashMap<&'p str, u64>,
}

impl<'p> ListsOfIn<'p> {
    /// The number of such lists that begin with the next token.
    fn begun_by(&mut self, token: &Token<'_>, params: &'p HashMap<String, Value>) -> u64 {
        let (depth, lists) = match (token, self.depth) {
            (Token::Word(name), Some(depth)) => match params.get_key_value(*name) {
                Some((_, Value::List(_))) if depth > 0 => (Some(depth), 1),
                Some((name, Value::List(values))) => {
                    let lists = values.iter().filter(|v| matches!(v, Value::List(_)));
                    let known = self.of_templates.entry(name.as_str());
                    (None, *known.or_insert_with(|| lists.count() as u64))
                }
                _ => (Some(depth), 0),
            },
            (Token::Symbol(Symbol::BracketOpen), Some(depth)) => {
                (Some(depth + 1), u64::from(depth > 0))
            }
            (Token::Symbol(Symbol::BracketClose), Some(depth)) => {
                (depth.checked_sub(1).filter(|left| *left > 0), 0)
            }
            (_, depth) => (depth, 0),
        };
        let is_in = matches!(token, Token::Word("in" | "IN"));
        self.depth = depth.or(is_in.then_some(0));
        lists
    }
}

/// The memory of the geometry that this token is: the first string after a spatial function.
fn geometry_bytes(token: &Token<'_>, params: &HashMap<String, Value>, is_next: &mut bool) -> u64 {
    let text = match token {
        Token::Str(text) => text,
        Token::Word(word) => {
            *is_next |= SpatialCondition::function_named(word).is_some();
            return match params.get(*word) {
                Some(Value::Str(text)) if *is_next => GEOMETRY_BYTE_BYTES * text.len() as u64,
                _ => 0,
            };
        }
        _ => return 0,
    };
    u64::from(std::mem::take(is_next)) * GEOMETRY_BYTE_BYTES * text.len() as u64
}

/// The memory of one use of a template.
fn copy_bytes(value: &Value) -> u64 {
    let mut bytes = 0;
    let mut lists = vec![std::slice::from_ref(value).iter()];
    while let Some(list) = lists.last_mut() {
        match list.next() {
            None => drop(lists.pop()),
            Some(value) => {
                bytes += COPIED_VALUE_BYTES;
                match value {
                    Value::Str(text) => bytes += STRING_BYTE_BYTES * text.len() as u64,
                    Value::List(items) => lists.push(items.iter()),
                    Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => {}
                }
            }
        }
    }
    bytes
}
