//! The tokenizer that is `standard` for scripts with spaces, and uses ICU's dictionaries for the others.

use std::{iter, ops::Range};

use icu_properties::{CodePointMapData, props::Script};
use icu_segmenter::{WordSegmenter, options::WordBreakInvariantOptions};

use super::{Output, runs::words};
use crate::{
    chain::{Each, Tokenizer},
    stop::Stop,
    token::Kind,
    unicode::{is_alphanumeric, is_joiner, is_mark},
    version::Rules,
};

pub(super) const NAME: &str = "multilingual";

/// Splits the words of the standard tokenizer further, where they are in a script without spaces.
pub(super) struct Multilingual(pub(super) Rules);

impl Tokenizer for Multilingual {
    fn tokenize(&self, text: &str, stop: &Stop, each: Each<'_>) {
        let segmenter = WordSegmenter::new_dictionary(WordBreakInvariantOptions::default());
        let mut output = Output::new(text, self.0, each);
        let mut emit = |piece: Range<usize>| {
            for word in words(&text[piece.clone()]) {
                let bytes = piece.start + word.start..piece.start + word.end;
                output.next(bytes, |_| Kind::Word);
            }
        };
        let mut start = 0;
        for (run, needs_dictionary) in runs(text) {
            if needs_dictionary {
                let ends = segmenter.segment_str(run).filter(|&end| end > 0);
                let mut from = start;
                for to in ends.map(|end| start + end) {
                    // ICU takes time quadratic in the words of a run.
                    if stop.is_set() {
                        return;
                    }
                    emit(from..to);
                    from = to;
                }
            } else {
                emit(start..start + run.len());
            }
            start += run.len();
        }
    }
}

/// Cuts a text wherever a script without spaces begins or ends, and says of each run whether it is in such a script.
/// Marks and joiners stay with the letter before them.
fn runs(mut rest: &str) -> impl Iterator<Item = (&str, bool)> {
    iter::from_fn(move || {
        let needs_dictionary = lacks_spaces(rest.chars().next()?);
        let len =
            rest.find(|c| lacks_spaces(c) != needs_dictionary && !is_mark(c) && !is_joiner(c));
        let run;
        (run, rest) = rest.split_at(len.unwrap_or(rest.len()));
        Some((run, needs_dictionary))
    })
}

/// Whether a character is a letter or a digit of a script that has no spaces between its words.
fn lacks_spaces(c: char) -> bool {
    match c {
        ..'\u{e00}' => false,
        // These lengthen, repeat or voice Japanese letters, but Unicode gives them no script.
        '〆' | '〱'..='〵' | 'ー' | 'ｰ' | '\u{ff9e}' | '\u{ff9f}' => true,
        _ => {
            let is_in_script = matches!(
                CodePointMapData::<Script>::new().get(c),
                Script::Han
                    | Script::Hiragana
                    | Script::Katakana
                    | Script::Thai
                    | Script::Lao
                    | Script::Khmer
                    | Script::Myanmar
            );
            is_in_script && is_alphanumeric(c)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::Analyzer;

    const DEFINITION: &str = r#"{"tokenizer": "multilingual"}"#;

    /// Stored terms depend on these answers, so they must not change.
    #[track_caller]
    fn check(text: &str, expect: &str) {
        let tokens = Analyzer::new(DEFINITION).unwrap().tokens(text);
        let terms = Vec::from_iter(tokens.iter().map(|it| it.text.as_str()));
        assert_eq!(terms.join(" "), expect);
        assert!(tokens.iter().zip(0..).all(|(it, at)| it.position == at));
    }

    #[test]
    fn signs_separate_words() {
        check(
            "json.dumps(max_size) l'homme",
            "json dumps max size l homme",
        );
        check("한국어 검색, हिन्दी", "한국어 검색 हिन्दी");
    }

    #[test]
    fn dictionaries_split_scripts_without_spaces() {
        check("我们明天去图书馆。", "我们 明天 去 图书 馆");
        check("左のサーバーは環境変数", "左 の サーバー は 環境 変数");
        check("ฉันชอบกินข้าว", "ฉัน ชอบ กิน ข้าว");
    }

    #[test]
    fn a_word_ends_where_its_script_does() {
        check("環境json.dumpsを3回", "環境 json dumps を 3 回");
        check("ข้าวmax_sizeข้าว", "ข้าว max size ข้าว");
        check("中\u{fe00}é\u{200d}中\u{200d}a", "中 é 中 a");
    }

    proptest! {
        #[test]
        fn scripts_with_spaces_are_split_as_by_standard(
            text in "[\0-\u{dff}\u{1e00}-\u{206f}가-힣]{0,40}|[a-c_.' \u{301}\u{ad}]{0,40}",
        ) {
            let tokens = |definition| Analyzer::new(definition).unwrap().tokens(&text);
            prop_assert_eq!(tokens(DEFINITION), tokens(r#"{"tokenizer": "standard"}"#));
        }
    }
}
