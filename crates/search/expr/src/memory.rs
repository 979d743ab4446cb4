//! Estimates from a filter's tokens how much memory parsing will take, before that memory is
//! allocated.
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

/// Memory per literal: its value, and its slot in a syntax tree list that may be half empty.
const LITERAL_BYTES: u64 = 160;
/// Memory per name or keyword, including the condition that it is part of.
const WORD_BYTES: u64 = 512;
/// Memory per interval, whose comparison may expand to seven comparisons.
const INTERVAL_BYTES: u64 = 2_048;
/// Memory per operator: the box of its operands, in both the syntax tree and the predicate.
const OPERATOR_BYTES: u64 = 192;
/// Memory per list or path, each of which starts with a capacity of four.
const BRACKET_BYTES: u64 = 384;
/// Memory per nested list in an `in` list. It becomes a comparison with a copy of the path.
const EQUALITY_BYTES: u64 = 1_024;
/// Memory per byte of WKT. Every fourth byte may begin a member of a geometry collection.
const GEOMETRY_BYTE_BYTES: u64 = 48;
/// Memory per byte of a string, whose buffer may be half empty and is copied.
const STRING_BYTE_BYTES: u64 = 3;
/// Memory per byte of a `like` pattern. Every other byte may begin a new piece.
const PATTERN_BYTE_BYTES: u64 = 160;
/// Memory per value in each use of a template: the copy, its conversion to the field's type, and
/// its entry in a set.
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
    // Stop at a lexer error, as the parser will.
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

/// Counts the lists that are nested in `in` lists.
#[derive(Default)]
struct ListsOfIn<'p> {
    /// The number of open brackets, while the right side of an `in` is read.
    depth: Option<usize>,
    /// The number of lists within each template, which is counted only once.
    of_templates: HashMap<&'p str, u64>,
}

impl<'p> ListsOfIn<'p> {
    /// Returns the number of lists nested in an `in` list that `token` begins.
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

/// Returns the memory for parsing `token` as a geometry, if it is the first string after a spatial
/// function.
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
