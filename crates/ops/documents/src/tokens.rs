//! Estimates the tokens of a text, rather too many than too few: the model's tokenizer is on the server.
//! Every reading cuts by this estimate, so it must not change.

use std::ops::RangeInclusive;

/// The possible sizes of passages. The largest fits a `VarChar` field.
pub const TOKENS: RangeInclusive<usize> = 32..=4_096;
/// Tokens that a model needs for its markers and its prompt.
pub(crate) const RESERVED_TOKENS: usize = 8;
const LETTERS_PER_TOKEN: usize = 5;
const DIGITS_PER_TOKEN: usize = 2;
/// White space is no token. Counting long runs of it bounds the bytes of a passage.
const SPACES_PER_TOKEN: usize = 8;
/// No text has more bytes than this for each of its tokens.
pub(crate) const TOKEN_BYTES_MAX: usize = SPACES_PER_TOKEN + LETTERS_PER_TOKEN;
/// A longer run of letters or digits is no word, and may be cut.
const WORD_BYTES_MAX: usize = 20;

/// Whether a text seems to have more than this many tokens.
pub fn exceeds_tokens(text: &str, tokens_max: usize) -> bool {
    count(text, tokens_max) > tokens_max
}

/// The tokens of a text. Counting stops as soon as they are more than `tokens_max`.
pub(crate) fn count(mut text: &str, tokens_max: usize) -> usize {
    let mut tokens = 0;
    while tokens <= tokens_max
        && let Some((bytes, more)) = next_word(text)
    {
        text = &text[bytes..];
        tokens += more;
    }
    tokens
}

/// The longest beginning of a text that has at most this many tokens.
pub(crate) fn first(text: &str, mut tokens_max: usize) -> &str {
    let mut end = 0;
    while let Some((bytes, tokens)) = next_word(&text[end..])
        && tokens <= tokens_max
    {
        end += bytes;
        tokens_max -= tokens;
    }
    &text[..end]
}

/// The bytes up to the end of the first word, number or other character, and their tokens. A
/// character outside ASCII counts as a token, as it does in models for English.
pub(crate) fn next_word(text: &str) -> Option<(usize, usize)> {
    let word = text.trim_start();
    let spaces = text.len() - word.len();
    let first = word.chars().next()?;
    let run = |is_part: fn(&u8) -> bool, per_token: usize| {
        let bytes = word
            .bytes()
            .take(WORD_BYTES_MAX)
            .take_while(is_part)
            .count();
        (bytes, bytes.div_ceil(per_token))
    };
    let (bytes, tokens) = if first.is_ascii_alphabetic() {
        run(u8::is_ascii_alphabetic, LETTERS_PER_TOKEN)
    } else if first.is_ascii_digit() {
        run(u8::is_ascii_digit, DIGITS_PER_TOKEN)
    } else {
        (first.len_utf8(), 1)
    };
    Some((spaces + bytes, spaces / SPACES_PER_TOKEN + tokens))
}
