//! Cuts a text into passages that a model reads completely.
//!
//! A cut falls on the strongest break in the second half of the allowed length. Among equal breaks, a
//! hash of the text before each decides. So after an edit, the cuts soon fall where they fell before,
//! and the rest of a long section keeps its passages. Filling each passage to the limit would shift
//! them all.

use xxhash_rust::xxh3::xxh3_64;

use crate::tokens::{RESERVED_TOKENS, next_word};

/// How many bytes before a break decide between equal breaks.
const HASHED_BYTES: usize = 32;

/// What ends at a position, from the worst place for a cut to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Break {
    Nothing,
    Word,
    Line,
    Sentence,
    Paragraph,
}

/// The passages of a text, without the white space between them.
pub(super) fn passages(mut text: &str, tokens_max: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let rest = text.trim_start();
        let passage;
        (passage, text) = rest.split_at(first_cut(rest, tokens_max - RESERVED_TOKENS)?);
        Some(passage)
    })
}

/// Where the first passage of a text ends. `None` if the text is empty.
fn first_cut(text: &str, tokens_max: usize) -> Option<usize> {
    // The last passage gets at least this many tokens, because a few words say too little.
    let tail = tokens_max / 4;
    let mut ends = Vec::new();
    let mut end = 0;
    let mut tokens = 0;
    while tokens <= tokens_max + tail
        && let Some((bytes, more)) = next_word(&text[end..])
    {
        end += bytes;
        tokens += more;
        ends.push((end, tokens));
    }
    if tokens <= tokens_max {
        return ends.last().map(|(end, _)| *end);
    }
    let allowed = ends.partition_point(|(_, before)| *before <= tokens_max.min(tokens - tail));
    let too_early = ends.partition_point(|(_, before)| *before < tokens_max / 2);
    // A long run of white space may leave no end between the two.
    let candidates = &ends[too_early.min(allowed.max(1) - 1)..allowed.max(1)];
    let breaks = Vec::from_iter(
        candidates
            .iter()
            .map(|(end, _)| (*end, break_at(text, *end))),
    );
    let strongest = breaks.iter().map(|(_, kind)| *kind).max()?;
    let best = breaks.iter().filter(|(_, kind)| *kind == strongest);
    best.map(|(end, _)| *end)
        .max_by_key(|end| xxh3_64(&text.as_bytes()[end.saturating_sub(HASHED_BYTES)..*end]))
}

fn break_at(text: &str, position: usize) -> Break {
    let (before, after) = text.split_at(position);
    let space = &after[..after.len() - after.trim_start().len()];
    let lines = space.bytes().filter(|byte| *byte == b'\n').count();
    let ends_sentence = before.ends_with(['。', '！', '？'])
        || (!space.is_empty() && before.ends_with(['.', '!', '?']));
    if lines > 1 {
        Break::Paragraph
    } else if ends_sentence {
        Break::Sentence
    } else if lines == 1 {
        Break::Line
    } else if space.is_empty() {
        Break::Nothing
    } else {
        Break::Word
    }
}
