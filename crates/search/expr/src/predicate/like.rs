//! `like` patterns. They are analysed once, so that the common forms take one comparison per row.

mod shift_and;

use shift_and::ShiftAnd;

use super::{Regex, Substrings};

/// A piece with `_` and up to this many characters is tried at each position of a text.
const SHORT_PIECE_CHARS: usize = 32;

/// A `like` pattern, which must match the whole text. `%` matches any text and `_` any single
/// character. The character after a backslash matches itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LikePattern {
    /// No wildcard: the whole text.
    Exact(Box<str>),
    /// `text%`
    Prefix(Box<str>),
    /// `%text`
    Suffix(Box<str>),
    /// `%text%`
    Infix(Box<str>),
    /// A `like` pattern that has none of the simple forms.
    General(GeneralPattern),
    /// The regular expression of `=~`.
    Regex(Regex),
}

/// A `like` pattern in general form: pieces that are separated by `%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneralPattern {
    /// The parts of the pattern between the `%`. The first piece must match the start of the text,
    /// the last its end, and either may be empty. A single piece (a pattern with `_` only) must
    /// match the whole text.
    pieces: Vec<Piece>,
}

/// A part of a pattern without `%`: text and `_` wildcards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Piece {
    tokens: Vec<Token>,
    /// Finds a long piece with `_` between two `%`.
    searcher: Option<Box<ShiftAnd>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Text(String),
    /// A number of arbitrary characters.
    Any(usize),
}

impl LikePattern {
    /// Parses a pattern. A backslash at the very end matches itself.
    #[must_use]
    pub fn new(pattern: &str) -> Self {
        let mut pieces = vec![Piece::default()];
        let mut chars = pattern.chars();
        while let Some(c) = chars.next() {
            let after_percent = pieces.len() > 1;
            let last = pieces.last_mut().expect("there is always a piece");
            match c {
                // Several `%` in a row mean the same as one.
                '%' if after_percent && last.tokens.is_empty() => {}
                '%' => pieces.push(Piece::default()),
                '_' => last.push_any(),
                '\\' => last.push_char(chars.next().unwrap_or('\\')),
                c => last.push_char(c),
            }
        }
        if let [_, inner @ .., _] = pieces.as_mut_slice() {
            inner.iter_mut().for_each(Piece::prepare_search);
        }
        let texts: Option<Vec<&str>> = pieces.iter().map(Piece::as_text).collect();
        match texts.as_deref() {
            Some([only]) => Self::Exact((*only).into()),
            Some([start, ""]) => Self::Prefix((*start).into()),
            Some(["", end]) => Self::Suffix((*end).into()),
            Some(["", middle, ""]) => Self::Infix((*middle).into()),
            _ => Self::General(GeneralPattern { pieces }),
        }
    }

    /// Whether `text` matches.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(s) => text == &**s,
            Self::Prefix(s) => text.starts_with(&**s),
            Self::Suffix(s) => text.ends_with(&**s),
            Self::Infix(s) => text.contains(&**s),
            Self::General(pattern) => pattern.matches(text),
            Self::Regex(regex) => regex.matches(text),
        }
    }

    /// Returns the substrings that every match must contain, for lookups in n-gram indexes.
    #[must_use]
    pub fn substrings(&self) -> Substrings {
        match self {
            Self::Exact(s) | Self::Prefix(s) | Self::Suffix(s) | Self::Infix(s) => {
                Substrings::One(s.to_string())
            }
            Self::General(pattern) => {
                let tokens = pattern.pieces.iter().flat_map(|piece| &piece.tokens);
                let texts = tokens.filter_map(|token| match token {
                    Token::Text(text) => Some(Substrings::One(text.clone())),
                    Token::Any(_) => None,
                });
                Substrings::All(texts.collect())
            }
            Self::Regex(regex) => regex.substrings().clone(),
        }
    }

    /// Whether the pattern is a regular expression.
    #[must_use]
    pub fn is_regex(&self) -> bool {
        matches!(self, Self::Regex(_))
    }

    /// Text that every match starts with; empty if there is none. For range scans.
    #[must_use]
    pub fn literal_prefix(&self) -> &str {
        match self {
            Self::Exact(s) | Self::Prefix(s) => s,
            Self::Suffix(_) | Self::Infix(_) | Self::Regex(_) => "",
            Self::General(pattern) => match pattern.pieces[0].tokens.first() {
                Some(Token::Text(text)) => text,
                _ => "",
            },
        }
    }

    /// The text of the pattern, which parses back to an equal pattern.
    #[must_use]
    pub fn to_pattern(&self) -> String {
        let mut out = String::new();
        match self {
            Self::Regex(regex) => out.push_str(regex.as_str()),
            Self::Exact(s) => escape(s, &mut out),
            Self::Prefix(s) => {
                escape(s, &mut out);
                out.push('%');
            }
            Self::Suffix(s) => {
                out.push('%');
                escape(s, &mut out);
            }
            Self::Infix(s) => {
                out.push('%');
                escape(s, &mut out);
                out.push('%');
            }
            Self::General(pattern) => {
                for (i, piece) in pattern.pieces.iter().enumerate() {
                    if i > 0 {
                        out.push('%');
                    }
                    for token in &piece.tokens {
                        match token {
                            Token::Text(s) => escape(s, &mut out),
                            Token::Any(n) => out.extend(std::iter::repeat_n('_', *n)),
                        }
                    }
                }
            }
        }
        out
    }
}

fn escape(text: &str, out: &mut String) {
    for c in text.chars() {
        if matches!(c, '%' | '_' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
}

impl GeneralPattern {
    /// Matches each inner piece at the leftmost possible position. That leaves the most text for
    /// the later pieces, so no backtracking over pieces is needed.
    fn matches(&self, text: &str) -> bool {
        let (first, rest) = self.pieces.split_first().expect("a pattern has a piece");
        let Some(mut left) = first.strip_from_start(text) else {
            return false;
        };
        let Some((last, inner)) = rest.split_last() else {
            return left.is_empty();
        };
        for piece in inner {
            match piece.find(left) {
                Some(after) => left = after,
                None => return false,
            }
        }
        last.ends(left)
    }
}

impl Token {
    /// Returns the token's characters, with `None` for each `_` wildcard.
    fn chars(&self) -> impl Iterator<Item = Option<char>> {
        let (text, any) = match self {
            Self::Text(text) => (text.as_str(), 0),
            Self::Any(n) => ("", *n),
        };
        text.chars().map(Some).chain(std::iter::repeat_n(None, any))
    }
}

impl Piece {
    fn push_char(&mut self, c: char) {
        if let Some(Token::Text(text)) = self.tokens.last_mut() {
            text.push(c);
        } else {
            self.tokens.push(Token::Text(c.into()));
        }
    }

    fn push_any(&mut self) {
        if let Some(Token::Any(n)) = self.tokens.last_mut() {
            *n += 1;
        } else {
            self.tokens.push(Token::Any(1));
        }
    }

    fn prepare_search(&mut self) {
        let chars = || self.tokens.iter().flat_map(Token::chars);
        if self.as_text().is_none() && chars().nth(SHORT_PIECE_CHARS).is_some() {
            self.searcher = Some(Box::new(ShiftAnd::new(chars())));
        }
    }

    fn as_text(&self) -> Option<&str> {
        match self.tokens.as_slice() {
            [] => Some(""),
            [Token::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// The rest of `text` after the piece, if the text starts with it.
    fn strip_from_start<'t>(&self, text: &'t str) -> Option<&'t str> {
        let mut left = text;
        for token in &self.tokens {
            left = match token {
                Token::Text(s) => left.strip_prefix(s.as_str())?,
                Token::Any(n) => skip_chars(left, *n)?,
            };
        }
        Some(left)
    }

    /// The rest of `text` after the leftmost match of the piece.
    fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        if let Some(s) = self.as_text() {
            // Compare lengths first, because `find` begins with a pass over the whole needle.
            let at = (s.len() <= text.len()).then(|| text.find(s))??;
            return Some(&text[at + s.len()..]);
        }
        if let Some(searcher) = &self.searcher {
            return searcher.find(text);
        }
        let mut from = text;
        loop {
            if let Some(after) = self.strip_from_start(from) {
                return Some(after);
            }
            from = skip_chars(from, 1)?;
        }
    }

    fn ends(&self, text: &str) -> bool {
        let mut left = text;
        for token in self.tokens.iter().rev() {
            let shorter = match token {
                Token::Text(s) => left.strip_suffix(s.as_str()),
                Token::Any(n) => drop_last_chars(left, *n),
            };
            match shorter {
                Some(shorter) => left = shorter,
                None => return false,
            }
        }
        true
    }
}

fn skip_chars(text: &str, n: usize) -> Option<&str> {
    let mut chars = text.chars();
    for _ in 0..n {
        chars.next()?;
    }
    Some(chars.as_str())
}

fn drop_last_chars(text: &str, n: usize) -> Option<&str> {
    let mut chars = text.chars();
    for _ in 0..n {
        chars.next_back()?;
    }
    Some(chars.as_str())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The definition of `like` as a recursion: slow, but obviously correct.
    fn oracle(pattern: &[char], text: &[char]) -> bool {
        match pattern {
            [] => text.is_empty(),
            ['%', rest @ ..] => (0..=text.len()).any(|n| oracle(rest, &text[n..])),
            ['_', rest @ ..] => !text.is_empty() && oracle(rest, &text[1..]),
            ['\\', c, rest @ ..] | [c, rest @ ..] => {
                text.first() == Some(c) && oracle(rest, &text[1..])
            }
        }
    }

    proptest! {
        #[test]
        fn matching_agrees_with_the_definition(pattern in "[abé%_\\\\]{0,8}", text in "[abé%_]{0,8}") {
            let like = LikePattern::new(&pattern);
            let chars: Vec<char> = pattern.chars().collect();
            let expected = oracle(&chars, &text.chars().collect::<Vec<_>>());
            prop_assert_eq!(like.matches(&text), expected, "{} like {}", text, pattern);
            prop_assert_eq!(&LikePattern::new(&like.to_pattern()), &like);
            if expected {
                prop_assert!(text.starts_with(like.literal_prefix()));
            }
        }
    }

    proptest! {
        #[test]
        fn long_pieces_agree_with_the_definition(
            text in "[aaaaaaé]{150,260}",
            (start, chars) in (0..20_usize, 30..130_usize),
            changes in prop::collection::vec((0..130_usize, "[___aé]"), 1..6),
            end in "%[aé]?%?",
        ) {
            let text: Vec<char> = text.chars().collect();
            let mut piece = text[start..start + chars].to_vec();
            for (at, new) in changes {
                piece[at % chars] = new.chars().next().unwrap();
            }
            let pattern: Vec<char> = ['%'].into_iter().chain(piece).chain(end.chars()).collect();
            let like = LikePattern::new(&String::from_iter(&pattern));
            prop_assert_eq!(like.matches(&String::from_iter(&text)), oracle(&pattern, &text));
        }
    }

    #[test]
    fn simple_forms_are_recognised() {
        for (pattern, form) in [
            ("abc", LikePattern::Exact("abc".into())),
            ("", LikePattern::Exact("".into())),
            ("abc%%", LikePattern::Prefix("abc".into())),
            ("%", LikePattern::Prefix("".into())),
            ("%abc", LikePattern::Suffix("abc".into())),
            ("%a\\%c%", LikePattern::Infix("a%c".into())),
            ("a\\", LikePattern::Exact("a\\".into())),
        ] {
            assert_eq!(LikePattern::new(pattern), form, "{pattern}");
        }
        assert!(matches!(LikePattern::new("a%b"), LikePattern::General(_)));
        assert!(matches!(LikePattern::new("a_"), LikePattern::General(_)));
    }

    #[test]
    fn start_and_end_do_not_overlap() {
        assert!(!LikePattern::new("aba%ba").matches("aba"));
        assert!(LikePattern::new("aba%ba").matches("ababa"));
    }
}
