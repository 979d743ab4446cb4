//! Tokens, and their positions among the words of their text.

use crate::{filters::is_punctuation_or_space, unicode::is_alphanumeric};

/// A token of a text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The term, as the filters left it.
    pub text: String,
    /// Where the word starts in the text, in bytes.
    pub start: u32,
    /// Where the word ends in the text, in bytes.
    pub end: u32,
    /// The position of the word: its number in the text. Filters that drop words leave gaps. Spaces
    /// and punctuation have the number of the next word. In the first version, tokenizers with a
    /// dictionary count characters instead.
    pub position: u32,
    /// How many positions the word takes.
    pub position_length: u32,
    pub(crate) kind: Kind,
    pub(crate) part: Part,
    pub(crate) form: Form,
}

/// The class of a token. Analyzer version 1 has only words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A token with a letter or a digit. It takes a position even if a filter drops it.
    #[default]
    Word,
    /// A symbol, which takes a position unless a filter drops it.
    Symbol,
    /// Punctuation, which takes no position.
    Punctuation,
    /// Whitespace, which takes no position and means nothing in a query.
    Space,
}

impl Kind {
    /// Classifies a piece from a tokenizer that also emits the spaces and punctuation between
    /// words.
    pub(crate) fn of_any(piece: &str) -> Self {
        if piece.chars().any(is_alphanumeric) {
            Self::Word
        } else if piece.starts_with(char::is_whitespace) {
            Self::Space
        } else if piece.starts_with(is_punctuation_or_space) || piece.starts_with(is_invisible) {
            Self::Punctuation
        } else {
            Self::Symbol
        }
    }

    /// Classifies the text between a definition's delimiters as a word or a symbol.
    pub(crate) fn of_delimited(piece: &str) -> Self {
        if piece.chars().any(is_alphanumeric) {
            Self::Word
        } else {
            Self::Symbol
        }
    }

    pub(crate) fn takes_place(self) -> bool {
        matches!(self, Self::Word | Self::Symbol)
    }
}

/// Control characters, zero-width spaces, and directional marks.
fn is_invisible(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{feff}')
}

/// How a term relates to its original word, most exact first. A phrase looks for the most exact
/// form that the filters leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// The word, a synonym, or a part of a compound.
    #[default]
    Written,
    /// A shorter word within the original word.
    Within,
    /// The pinyin of one of the word's characters.
    Syllable,
    /// The pinyin of the whole word.
    Sound,
    /// The first letters of the word's pinyin syllables.
    Initials,
}

/// Which characters of its word a token stands for. Those after the 62nd are not told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    from: u8,
    to: u8,
}

/// Number of bits for a character offset within a word.
const CHARACTER_BITS: u32 = 6;
/// The character offset that means the end of a word, whatever its length.
const END: u8 = (1 << CHARACTER_BITS) - 1;

impl Default for Part {
    fn default() -> Self {
        Self { from: 0, to: END }
    }
}

impl Part {
    /// Returns the characters `from..to` of this part, which is `len` characters long.
    pub(crate) fn narrowed(self, from: usize, to: usize, len: usize) -> Self {
        let within = |at: usize, last: u8| (usize::from(self.from) + at).min(last.into()) as u8;
        let from = within(from, self.to - 1);
        let to = if to == len {
            self.to
        } else {
            within(to, self.to).max(from + 1)
        };
        Self { from, to }
    }
}

/// A location in a text: a word's position, and a character offset within that word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Point {
    pub(crate) word: u32,
    pub(crate) character: u8,
}

impl Point {
    pub(crate) fn starts_word(self) -> bool {
        self.character == 0
    }

    pub(crate) fn ends_word(self) -> bool {
        self.character == END
    }

    /// Counts the words between this point and `later`. A partial word counts as one.
    pub(crate) fn words_until(self, later: Self) -> u32 {
        match later.word - self.word {
            0 => u32::from(later.character > self.character),
            words => words - 1 + u32::from(!self.ends_word()) + u32::from(!later.starts_word()),
        }
    }
}

/// What a token covers: a word, a part of one, or several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub(crate) start: Point,
    pub(crate) end: Point,
}

impl Extent {
    pub(crate) fn of(token: &Token) -> Self {
        match token.position_length {
            0 | 1 => Self::new(token.position, 1, token.part),
            words => Self::new(token.position, words, Part::default()),
        }
    }

    pub(crate) fn word(position: u32) -> Self {
        Self::new(position, 1, Part::default())
    }

    fn new(first: u32, words: u32, part: Part) -> Self {
        Self {
            start: Point {
                word: first,
                character: part.from,
            },
            end: Point {
                word: first.saturating_add(words - 1),
                character: part.to,
            },
        }
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }
}

/// What the numbers mean that a text index stores for the occurrences of a term: see `docs/formats/text-index.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbering {
    /// Each stored number is a word position.
    Positions,
    /// Each stored number encodes an [`Extent`]. For analyzers whose tokens are not all exactly one
    /// word long.
    Extents,
}

impl Numbering {
    /// The highest word position that this numbering can represent.
    pub(crate) fn word_max(self) -> u32 {
        match self {
            Self::Positions => u32::MAX,
            Self::Extents => u32::MAX >> (2 * CHARACTER_BITS),
        }
    }

    pub(crate) fn number(self, extent: Extent) -> u32 {
        let Extent { start, end } = extent;
        if self == Self::Positions {
            return start.word;
        }
        let (from, to) = match end.word - start.word {
            0 => (start.character.into(), end.character.into()),
            further => (further.min(END.into()), 0_u32),
        };
        let word = start.word.min(self.word_max());
        (((word << CHARACTER_BITS) | from) << CHARACTER_BITS) | to
    }

    pub(crate) fn extent(self, number: u32) -> Extent {
        if self == Self::Positions {
            return Extent::word(number);
        }
        let word = number >> (2 * CHARACTER_BITS);
        let [from, to] = [number >> CHARACTER_BITS, number].map(|bits| bits as u8 & END);
        match to {
            0 => Extent::new(word, u32::from(from) + 1, Part::default()),
            _ => Extent::new(word, 1, Part { from, to }),
        }
    }
}
