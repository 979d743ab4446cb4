//! Tokenizers: what splits a text into tokens.
//!
//! | module         | what it contains                                            |
//! |----------------|-------------------------------------------------------------|
//! | `runs`         | words between characters that belong to none                |
//! | `dictionaries` | words that are not separated, by jieba and ICU              |
//! | `multilingual` | runs, and dictionaries for scripts without spaces           |
//! | `languages`    | the analyzer for the language of a text                     |

mod dictionaries;
mod languages;
mod multilingual;
mod runs;

use std::ops::Range;

pub(crate) use self::dictionaries::{Chinese, DEFAULT_DICTIONARY};
use self::{
    dictionaries::AnyLanguage,
    languages::ByLanguage,
    multilingual::Multilingual,
    runs::{Between, Runs, Words},
};
use crate::{
    Token,
    chain::{Chain, Each},
    definition::named,
    params::{InvalidAnalyzer, Param},
    token::{Form, Kind, Part},
    unicode::{compose, is_alphanumeric, is_typographic},
    version::Rules,
};

/// A chain that starts with this tokenizer.
pub(crate) fn start(param: &Param<'_>) -> Result<Chain, InvalidAnalyzer> {
    let (name, params) = named(param)?;
    let needed = || {
        let problem = format!("`{name}` needs parameters, in an object with `type`");
        params.as_ref().ok_or_else(|| param.invalid(problem))
    };
    if let ("standard" | "whitespace" | "icu" | "thai" | multilingual::NAME, Some(params)) =
        (name, &params)
    {
        params.only(&["type"])?;
    }
    let rules = param.rules;
    Ok(match name {
        "standard" => standard(rules),
        "whitespace" => Chain::new(Runs(|c: char| !c.is_ascii_whitespace(), rules)),
        "icu" => Chain::new(AnyLanguage {
            only_words: false,
            rules,
        }),
        "thai" => thai(rules),
        multilingual::NAME => Chain::new(Multilingual(rules)),
        "jieba" => Chain::new(match &params {
            Some(params) => Chinese::read(params)?,
            None => Chinese::new(rules),
        }),
        "char_group" => Chain::new(Between::read(needed()?)?),
        "language_identifier" => Chain::new(ByLanguage::read(needed()?)?),
        "lindera" => {
            return Err(param.invalid(
                "`lindera` is not supported, because the server has none of its dictionaries; `icu` finds \
                 the words of Japanese and Chinese texts",
            ));
        }
        "grpc" => {
            return Err(param.invalid(
                "`grpc` is not supported, because the server sends no texts to other servers",
            ));
        }
        other => {
            return Err(param.invalid(format!(
                "unsupported tokenizer: there is no tokenizer `{other}`; possible are standard, whitespace, jieba, icu, thai, \
                 multilingual, char_group and language_identifier"
            )));
        }
    })
}

/// The standard tokenizer, which emits runs of letters and digits.
pub(crate) fn standard(rules: Rules) -> Chain {
    if rules.is_first() {
        Chain::new(Runs(is_alphanumeric, rules))
    } else {
        Chain::new(Words(rules))
    }
}

/// A tokenizer that splits Thai text into words.
pub(crate) fn thai(rules: Rules) -> Chain {
    Chain::new(AnyLanguage {
        only_words: true,
        rules,
    })
}

/// Makes tokens of the pieces of a text, and counts its words.
struct Output<'a> {
    text: &'a str,
    rules: Rules,
    each: Each<'a>,
    token: Token,
    /// The number of the next word.
    position: usize,
}

impl<'a> Output<'a> {
    fn new(text: &'a str, rules: Rules, each: Each<'a>) -> Self {
        Self {
            text,
            rules,
            each,
            token: Token::default(),
            position: 0,
        }
    }

    /// Emits the next piece of the text as a token. In analyzer version 1, every piece is a word.
    fn next(&mut self, bytes: Range<usize>, kind: impl FnOnce(&str) -> Kind) {
        let kind = if self.rules.is_first() {
            Kind::Word
        } else {
            kind(&self.text[bytes.clone()])
        };
        self.set(bytes, kind, self.position, 1);
        (self.each)(&mut self.token);
        self.position += usize::from(kind == Kind::Word);
    }

    /// Emits a shorter word that lies within the next word, at that word's position.
    fn within(&mut self, bytes: Range<usize>, part: Part) {
        self.set(bytes, Kind::Word, self.position, 1);
        self.token.part = part;
        self.token.form = Form::Within;
        (self.each)(&mut self.token);
    }

    /// Emits a token whose position and length count characters, as in analyzer version 1.
    fn at_characters(&mut self, bytes: Range<usize>, characters: Range<usize>) {
        self.set(bytes, Kind::Word, characters.start, characters.len());
        (self.each)(&mut self.token);
    }

    fn set(&mut self, bytes: Range<usize>, kind: Kind, position: usize, position_length: usize) {
        // Everything fits, because a text has at most 1 MiB.
        let small = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let token = &mut self.token;
        token.start = small(bytes.start);
        token.end = small(bytes.end);
        token.position = small(position);
        token.position_length = small(position_length);
        token.kind = kind;
        token.part = Part::default();
        token.form = Form::Written;
        let term = &mut token.text;
        term.clear();
        term.push_str(&self.text[bytes]);
        let is_cleaned = !self.rules.is_first() && kind == Kind::Word;
        if is_cleaned && !term.is_ascii() && term.contains(is_typographic) {
            term.retain(|c| !is_typographic(c));
            compose(term);
        }
    }
}
