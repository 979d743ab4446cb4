//! Text analysis as Milvus describes it, exact text matching, and the inverted index with positions.
//!
//! | module         | what it contains                                                   |
//! |----------------|--------------------------------------------------------------------|
//! | [`analyzer`]   | [`Analyzer`]: texts to tokens                                      |
//! | [`field`]      | the analyzers of a field                                           |
//! | [`files`]      | files of words that definitions name                               |
//! | [`terms`]      | terms as numbers, and how often a text has them: what BM25 counts  |
//! | [`minhash`]    | the MinHash signature of a text                                    |
//! | [`matching`]   | text queries, and whether a text satisfies one                     |
//! | [`inverted`]   | from terms to rows and positions: the text index of a segment      |
//! | [`highlight`]  | fragments of a text with the terms of a query marked               |
//! | [`version`]    | the versions of the rules, and how a field keeps its own           |
//! | `query_stop_words` | the words that BM25 leaves out of queries                      |
//! | `token`        | tokens, and where they stand among the words of their text         |
//! | `unicode`      | letters, case, combining marks, and the composed form of texts     |
//! | `stop`         | ends work that nobody waits for                                    |
//! | `definition`   | `analyzer_params` to a chain of a tokenizer and filters            |
//! | `chain`        | a tokenizer and the filters after it                               |
//! | `params`       | the values in a JSON definition, each with its path                |
//! | `tokenizers`   | what divides a text into tokens                                    |
//! | `filters`      | what changes, drops and replaces tokens                            |
//! | `recent`       | the analyzers that were made last                                  |

pub mod analyzer;
mod chain;
mod definition;
pub mod field;
pub mod files;
mod filters;
pub mod highlight;
pub mod inverted;
pub mod matching;
pub mod minhash;
mod params;
mod query_stop_words;
mod recent;
mod stop;
pub mod terms;
mod token;
mod tokenizers;
mod unicode;
pub mod version;

pub use analyzer::Analyzer;
pub use field::{FieldAnalyzer, MultiAnalyzer};
pub use minhash::MinHasher;
pub use params::InvalidAnalyzer;
pub use query_stop_words::{QUERY_STOP_WORDS, QueryStopWords};
pub use terms::{term_frequencies, term_id};
pub use token::Token;
pub use version::Version;
