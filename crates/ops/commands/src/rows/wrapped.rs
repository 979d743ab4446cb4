//! Hits as paragraphs, for a terminal that is too narrow for their table.

use console::{Term, measure_text_width};
use holdfast_admin::rows::Hit;
use holdfast_runtime::escape::one_line;
use serde_json::Value;

/// What the lines of a hit begin with, except the one with its score.
const INDENT: &str = "    ";
/// A narrower terminal wraps the lines itself.
const WIDTH_MIN: usize = 20;

/// The number of columns that the output may take, unless it goes to a file or a pipe.
#[expect(
    clippy::disallowed_methods,
    reason = "a convention of terminals, and no setting"
)]
pub(super) fn terminal_width() -> Option<usize> {
    let named = std::env::var("COLUMNS").ok().and_then(|it| it.parse().ok());
    let measured = || Some(usize::from(Term::stdout().size_checked()?.1));
    named.or_else(measured).filter(|it| *it >= WIDTH_MIN)
}

/// Whether no line of a text is wider than `width`.
pub(super) fn fits(text: &str, width: usize) -> bool {
    text.lines().all(|line| measure_text_width(line) <= width)
}

/// Each hit as its score and its values, without null and empty ones. `shown` turns a field's value into text.
pub(super) fn paragraphs(
    hits: &[Hit],
    width: usize,
    shown: impl Fn(&str, &Value) -> String,
) -> String {
    let paragraph = |hit: &Hit| {
        let mut lines = Lines::new(format!("{:.4}", hit.distance), width);
        let values = hit.entity.iter();
        for (name, value) in values.filter(|it| !it.1.is_null() && it.1 != "") {
            lines.add(&one_line(&format!("{name}: {}", shown(name, value))));
        }
        lines.done + &lines.last + "\n"
    };
    Vec::from_iter(hits.iter().map(paragraph)).join("\n")
}

/// Lines of a limited width.
struct Lines {
    done: String,
    last: String,
    width: usize,
}

impl Lines {
    fn new(first: String, width: usize) -> Self {
        Self {
            done: String::new(),
            last: first,
            width,
        }
    }

    /// Adds a text to the last line if it fits there, and else on as many lines as it needs.
    fn add(&mut self, text: &str) {
        if self.try_append("  ", text) {
            return;
        }
        self.begin_line();
        for word in text.split(' ') {
            if self.try_append(" ", word) {
                continue;
            }
            self.begin_line();
            // A word can be longer than a line, as in scripts without spaces.
            for character in word.chars() {
                if !self.try_append("", character.encode_utf8(&mut [0; 4])) {
                    self.begin_line();
                    self.last.push(character);
                }
            }
        }
    }

    fn try_append(&mut self, gap: &str, text: &str) -> bool {
        let gap = if self.last == INDENT { "" } else { gap };
        let needed = measure_text_width(&self.last) + gap.len() + measure_text_width(text);
        if needed <= self.width {
            self.last.extend([gap, text]);
        }
        needed <= self.width
    }

    fn begin_line(&mut self) {
        if self.last != INDENT {
            self.done.extend([&self.last, "\n"]);
            INDENT.clone_into(&mut self.last);
        }
    }
}
