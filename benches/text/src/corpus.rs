//! Documents and queries: generated ones, or the lines of a file.

use std::{collections::HashSet, fs, path::Path};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tantivy::fieldnorm::FieldNormReader;

/// Different words in the generated documents, at most.
const WORDS: usize = 600_000;
/// Documents are about one of these subjects. Each has its own words.
const SUBJECTS: u64 = 500;
const WORDS_OF_A_SUBJECT: usize = 3_000;

/// Numbers from 0, the smaller ones more often, as words are in texts (Zipf's law).
struct Zipf(Vec<f64>);

impl Zipf {
    fn new(count: usize) -> Self {
        let mut sum = 0.0;
        let sums = (0..count).map(|rank| {
            sum += 1.0 / (rank as f64 + 2.7).powf(1.05);
            sum
        });
        Self(sums.collect())
    }

    fn draw(&self, rng: &mut StdRng) -> usize {
        let total = self.0[self.0.len() - 1];
        let at = rng.random_range(0.0..total);
        self.0.partition_point(|&sum| sum <= at)
    }
}

/// `count` texts with `median` words in the median.
pub fn generated(count: usize, median: f64, seed: u64) -> Vec<String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let all = Zipf::new(WORDS);
let subject = Zipf::new(WORDS_OF_A_SUBJECT);
    let mut texts = Vec::with_capacity(count);
    for _ in 0..count {
        let about = rng.random_range(0..SUBJECTS);
        // The sum of uniform numbers is nearly normal, so lengths are nearly log-normal, as in real texts.
        let normal: f64 = (0..12).map(|_| rng.random_range(0.0..1.0)).sum::<f64>() - 6.0;
        let length = (median * (0.5 * normal).exp()).clamp(1.0, 5_000.0) as usize;
        let mut text = String::new();
        for _ in 0..length {
            let word = if rng.random_bool(0.4) {
                let word = subject.draw(&mut rng) as u64;
                let mixed = (about * 1_000_003 + word).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                200 + mixed as usize % 60_000
            } else {
                all.draw(&mut rng)
            };
            push_word(&mut text, word);
        }
        texts.push(text);
    }
    texts
}

/// Appends a word of syllables. Frequent words are short.
fn push_word(text: &mut String, mut number: usize) {
    if !text.is_empty() {
        text.push(' ');
    }
    loop {
        text.push(char::from(b"bdfghklmnprstvwz"[number % 16]));
        text.push(char::from(b"aeiou"[number / 16 % 5]));
        number /= 80;
        if number == 0 {
            return;
        }
        number -= 1;
    }
}

/// The lines of a file that have a word, in lower case and with single spaces.
pub fn lines(path: &Path) -> std::io::Result<Vec<String>> {
    let text = fs::read_to_string(path)?.to_lowercase();
    let words = |line: &str| {
        let words = line.split(|c: char| !c.is_alphanumeric());
        words
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join(" ")
    };
    Ok(text
        .lines()
        .map(words)
        .filter(|line| !line.is_empty())
        .collect())
}

/// Cuts texts to lengths that tantivy stores exactly. It rounds others down (41 to 40, for example), and would then
/// find other scores.
pub fn cut_to_exact_lengths(texts: &mut [String]) {
    for text in texts {
        let words = text.split(' ').count();
        let kept = FieldNormReader::id_to_fieldnorm(FieldNormReader::fieldnorm_to_id(words as u32));
        if (kept as usize) < words
            && let Some((end, _)) = text.match_indices(' ').nth(kept as usize - 1)
        {
            text.truncate(end);
        }
    }
}

/// Queries of `words` different words that occur together in a text.
pub fn queries(texts: &[String], count: usize, words: usize, seed: u64) -> Vec<Vec<String>> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut queries = Vec::with_capacity(count);
    while queries.len() < count {
        let text = &texts[rng.random_range(0..texts.len())];
        let mut distinct: Vec<&str> = text
            .split(' ')
            .collect::<HashSet<_>>()
            .into_iter()
            .collect();
        if distinct.len() < words {
            continue;
        }
        // The order of a set differs from run to run.
        distinct.sort_unstable();
        let query = (0..words).map(|_| distinct.swap_remove(rng.random_range(0..distinct.len())));
        queries.push(query.map(str::to_owned).collect());
    }
    queries
}
