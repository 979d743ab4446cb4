//! The few facts about writing systems that readers need.

/// Whether a character is Chinese or Japanese, which take two columns and have no spaces between words.
pub(crate) fn is_wide(c: char) -> bool {
    matches!(
        c,
        '\u{2e80}'..='\u{30ff}' | '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}'
            | '\u{ff01}'..='\u{ff60}' | '\u{20000}'..='\u{3ffff}'
    )
}

/// Whether the end of a line between these texts may be in the middle of a word, and so is no space.
pub(crate) fn wraps_without_space(before: &str, after: &str) -> bool {
    before.ends_with(is_wide) && after.starts_with(is_wide)
}

/// Whether a character is written from right to left, as in Hebrew and Arabic.
pub(crate) fn is_right_to_left(c: char) -> bool {
    matches!(c, '\u{590}'..='\u{8ff}' | '\u{fb1d}'..='\u{fdff}' | '\u{fe70}'..='\u{fefc}')
}
