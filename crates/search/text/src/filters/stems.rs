//! Reduces words to their stems with the Snowball algorithms, as Milvus does.

use std::{
    cell::RefCell,
    panic::{AssertUnwindSafe, catch_unwind},
};

use ahash::RandomState;
use rust_stemmers::{Algorithm, Stemmer};

use crate::{
    chain::Filter,
    params::{InvalidAnalyzer, Params},
};

/// Maximum length of a word that is stemmed. No language has longer words, and stemming takes
/// quadratic time: seconds for 64 KiB.
const STEMMED_BYTES_MAX: usize = 1_024;

/// Reduces words to their stems. They must be lowercase.
pub(crate) fn stem(algorithm: Algorithm) -> Filter {
    let stemmer = Stemmer::create(algorithm);
    Filter::change(move |term| {
        if term.len() > STEMMED_BYTES_MAX {
            return;
        }
        RECENT.with_borrow_mut(|recent| recent.replace(algorithm, &stemmer, term));
    })
}

/// Number of stems that each thread caches. Most words of a text are frequent words, and a cache
/// lookup is ten times as fast as stemming.
const REMEMBERED: usize = 4096;
/// Maximum length of a word whose stem is cached. Longer words are rare, and would take much
/// memory.
const REMEMBERED_BYTES_MAX: usize = 32;

thread_local! {
    static RECENT: RefCell<Recent> = RefCell::new(Recent {
        stems: Vec::new(),
        hasher: RandomState::new(),
    });
}

struct Recent {
    /// A direct-mapped cache: each word has one slot, and evicts its previous occupant.
    stems: Vec<Option<(Algorithm, String, String)>>,
    hasher: RandomState,
}

impl Recent {
    /// Replaces `term` by its stem.
    fn replace(&mut self, algorithm: Algorithm, stemmer: &Stemmer, term: &mut String) {
        if term.len() > REMEMBERED_BYTES_MAX {
            *term = stem_of(stemmer, term);
            return;
        }
        self.stems.resize(REMEMBERED, None);
        let place = self.hasher.hash_one(&*term) as usize % REMEMBERED;
        let remembered = &mut self.stems[place];
        if let Some((by, word, stem)) = remembered
            && *by == algorithm
            && word == term
        {
            term.clone_from(stem);
            return;
        }
        let stem = stem_of(stemmer, term);
        let word = std::mem::replace(term, stem);
        *remembered = Some((algorithm, word, term.clone()));
    }
}

/// The stem of a word. Version 1.2 of `rust_stemmers` panics for some Greek words, which stay as they are: else one
/// of them would keep a whole segment from being searched.
fn stem_of(stemmer: &Stemmer, word: &str) -> String {
    let stem = catch_unwind(AssertUnwindSafe(|| stemmer.stem(word).into_owned()));
    stem.unwrap_or_else(|_| word.to_owned())
}

/// The algorithm for the language that the parameters name.
pub(super) fn algorithm(params: &Params<'_>) -> Result<Algorithm, InvalidAnalyzer> {
    let language = params.required("language")?;
    Ok(match language.text()?.to_lowercase().as_str() {
        "arabic" => Algorithm::Arabic,
        "danish" => Algorithm::Danish,
        "dutch" => Algorithm::Dutch,
        "english" => Algorithm::English,
        "finnish" => Algorithm::Finnish,
        "french" => Algorithm::French,
        "german" => Algorithm::German,
        "greek" => Algorithm::Greek,
        "hungarian" => Algorithm::Hungarian,
        "italian" => Algorithm::Italian,
        "norwegian" => Algorithm::Norwegian,
        "portuguese" => Algorithm::Portuguese,
        "romanian" => Algorithm::Romanian,
        "russian" => Algorithm::Russian,
        "spanish" => Algorithm::Spanish,
        "swedish" => Algorithm::Swedish,
        "tamil" => Algorithm::Tamil,
        "turkish" => Algorithm::Turkish,
        _ => {
            return Err(language.invalid(
                "must be arabic, danish, dutch, english, finnish, french, german, greek, hungarian, \
                 italian, norwegian, portuguese, romanian, russian, spanish, swedish, tamil or turkish",
            ));
        }
    })
}
