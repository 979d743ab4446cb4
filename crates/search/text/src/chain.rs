//! A tokenizer and the filters after it.

use std::ops::Range;

use crate::{
    Token,
    filters::{Expression, Synonyms},
    stop::Stop,
    token::{Form, Kind},
};

/// A callback that receives tokens. It may change the term, because the token is a reused buffer.
pub(crate) type Each<'a> = &'a mut dyn FnMut(&mut Token);

/// Splits texts into tokens.
pub(crate) trait Tokenizer: Send + Sync {
    /// Calls `each` with every token of `text`. A tokenizer that can be slow must poll `stop`.
    fn tokenize(&self, text: &str, stop: &Stop, each: Each<'_>);

    fn traits(&self) -> Traits {
        Traits::default()
    }
}

/// Properties of a chain's output, including that of its nested chains.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traits {
    /// Whether a token can be a part of a word, or several words.
    pub(crate) has_extents: bool,
    pub(crate) has_expression: bool,
    /// The maximum number of `pinyin` filters that a term goes through.
    pub(crate) pinyin_filters: usize,
}

/// Changes a term, or returns false to drop its token.
type Edit = dyn Fn(&mut String) -> bool + Send + Sync;
/// Appends the terms that replace the given term, or returns `false` to keep it unchanged.
type Divide = dyn Fn(&str, &mut Vec<Derived>) -> bool + Send + Sync;

/// A term that was derived from another.
pub(crate) struct Derived {
    pub(crate) term: String,
    /// The characters of the original term that this term stands for.
    pub(crate) characters: Range<usize>,
    pub(crate) form: Form,
}

/// A step that changes, drops or replaces each token.
pub(crate) enum Filter {
    Edit(Box<Edit>),
    Expression(Box<Expression>),
    Compounds(Box<Divide>),
    Pinyin(Box<Divide>),
    Synonyms(Box<Synonyms>),
}

impl Filter {
    /// Creates a filter that rewrites each term and drops none.
    pub(crate) fn change(change: impl Fn(&mut String) + Send + Sync + 'static) -> Self {
        Self::Edit(Box::new(move |term| {
            change(term);
            true
        }))
    }

    /// Creates a filter that drops the tokens whose term `keep` rejects.
    pub(crate) fn keep(keep: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self::Edit(Box::new(move |term| keep(term)))
    }
}

/// A tokenizer and the filters after it.
pub(crate) struct Chain {
    tokenizer: Box<dyn Tokenizer>,
    pub(crate) filters: Vec<Filter>,
}

impl Chain {
    pub(crate) fn new(tokenizer: impl Tokenizer + 'static) -> Self {
        Self {
            tokenizer: Box::new(tokenizer),
            filters: Vec::new(),
        }
    }

    /// The chain with one more filter.
    pub(crate) fn then(mut self, filter: Filter) -> Self {
        self.filters.push(filter);
        self
    }

    /// Tokenizes a word from the analyzer's own definition. The chain must not have a synonym
    /// filter yet.
    pub(crate) fn tokens_of_definition(&self, text: &str) -> Vec<Token> {
        let mut tokens = Vec::new();
        let mut keep = |token: &mut Token| tokens.push(token.clone());
        let mut filter = |token: &mut Token| pass(&self.filters, token, None, &mut keep);
        self.tokenizer.tokenize(text, &Stop::default(), &mut filter);
        tokens
    }
}

impl Tokenizer for Chain {
    fn tokenize(&self, text: &str, stop: &Stop, each: Each<'_>) {
        let mut filters = self.filters.iter().enumerate();
        let with_sequences = filters.find_map(|(at, filter)| match filter {
            Filter::Synonyms(synonyms) if synonyms.has_sequences() => Some((at, synonyms)),
            _ => None,
        });
        let Some((at, synonyms)) = with_sequences else {
            let mut filter = |token: &mut Token| pass(&self.filters, token, Some(stop), each);
            self.tokenizer.tokenize(text, stop, &mut filter);
            return;
        };
        // Synonyms of several words have to look ahead.
        let mut tokens = Vec::new();
        let mut keep = |token: &mut Token| tokens.push(token.clone());
        let mut filter =
            |token: &mut Token| pass(&self.filters[..at], token, Some(stop), &mut keep);
        self.tokenizer.tokenize(text, stop, &mut filter);
        let mut next = 0;
        while next < tokens.len() && !stop.is_set() {
            let mut len = 1;
            let mut stays = true;
            if let Some((mut whole, found, sequence)) = synonyms.sequence_at(&tokens[next..]) {
                let later = &self.filters[at + 1..];
                replace(
                    synonyms,
                    &sequence.terms,
                    later,
                    &mut whole,
                    Some(stop),
                    each,
                );
                len = found;
                stays = sequence.stays;
            }
            for token in tokens[next..next + len].iter_mut().filter(|_| stays) {
                pass(&self.filters[at..], token, Some(stop), each);
            }
            next += len;
        }
    }

    fn traits(&self) -> Traits {
        let mut traits = self.tokenizer.traits();
        for filter in &self.filters {
            match filter {
                Filter::Edit(_) => {}
                Filter::Expression(_) => traits.has_expression = true,
                Filter::Compounds(_) => traits.has_extents = true,
                Filter::Pinyin(_) => {
                    traits.has_extents = true;
                    traits.pinyin_filters += 1;
                }
                Filter::Synonyms(synonyms) => traits.has_extents |= synonyms.has_sequences(),
            }
        }
        traits
    }
}

/// Runs a token through `filters`, and passes the resulting tokens to `each`. `stop` is `None`
/// while a definition is parsed; regex filters, which could be slow, then keep all terms.
pub(crate) fn pass(filters: &[Filter], token: &mut Token, stop: Option<&Stop>, each: Each<'_>) {
    if stop.is_some_and(Stop::is_set) {
        return;
    }
    for (i, filter) in filters.iter().enumerate() {
        // A filter can leave a term empty. No filter turns an empty term into a non-empty one, but
        // `pinyin` turns it into several empty ones, so a chain of many such filters would never
        // finish.
        if token.text.is_empty() {
            return;
        }
        let later = &filters[i + 1..];
        match filter {
            Filter::Edit(edit) => {
                if !edit(&mut token.text) {
                    return;
                }
            }
            Filter::Expression(expression) => {
                if stop.is_some_and(|stop| !expression.keeps(&token.text, stop)) {
                    return;
                }
            }
            Filter::Compounds(divide) | Filter::Pinyin(divide) => {
                let mut terms = Vec::new();
                if divide(&token.text, &mut terms) {
                    derive(terms, later, token, stop, each);
                    return;
                }
            }
            Filter::Synonyms(synonyms) => {
                if let Some(terms) = synonyms.of(&token.text) {
                    replace(synonyms, terms, later, token, stop, each);
                    return;
                }
            }
        }
    }
    if !token.text.is_empty() {
        each(token);
    }
}

/// Passes on the terms that were derived from a token.
fn derive(
    terms: Vec<Derived>,
    later: &[Filter],
    token: &mut Token,
    stop: Option<&Stop>,
    each: Each<'_>,
) {
    let part = token.part;
    let form = token.form;
    let len = token.text.chars().count();
    for derived in terms {
        token.text = derived.term;
        token.part = part.narrowed(derived.characters.start, derived.characters.end, len);
        token.form = form.max(derived.form);
        pass(later, token, stop, each);
    }
    token.part = part;
    token.form = form;
}

/// Passes on the synonyms of a token.
fn replace(
    synonyms: &Synonyms,
    terms: &[usize],
    later: &[Filter],
    token: &mut Token,
    stop: Option<&Stop>,
    each: Each<'_>,
) {
    // Punctuation that has a synonym, as in `& => and`, is read like a word.
    if !token.kind.takes_place() {
        token.kind = Kind::Symbol;
    }
    for &term in terms {
        let entry = synonyms.entry(term);
        token.text.clone_from(&entry.text);
        pass(if entry.is_final { &[] } else { later }, token, stop, each);
    }
}
