//! Words to their stems, with the Snowball algorithms: the same stems as those of Milvus.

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

/// Longer words stay as they are. No language has any, and the algorithms take time quadratic in
/// the length: seconds for a word of 64 KiB.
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

/// Stems that each thread caches. Most words of a text are among the frequent ones of its language,
/// and finding a stem takes ten times as long as finding it here.
const REMEMBERED: usize = 4096;
/// Longer words are rare, and would take the memory of many.
const REMEMBERED_BYTES_MAX: usize = 32;

thread_local! {
    static RECENT: RefCell<Recent> = RefCell::new(Recent {
        stems: Vec::new(),
        hasher: RandomState::new(),
    });
}

struct Recent {
    /// A word has one slot, and evicts the previous occupant.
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
