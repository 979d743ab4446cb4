//! Divides the lines that `pdftotext` has read across a narrow gutter between two columns.

use std::collections::BTreeMap;

use super::lines::{LONG_LINE_BYTES, Line};

/// How many long lines must have a wide gap at one place to make it a gutter.
const LINES_MIN: usize = 5;

/// A wide gap in a line.
pub(super) struct Seam {
    /// The index of the line on its page.
    pub(super) line: usize,
    /// The place of the gap's space in the text of the line.
    pub(super) byte: usize,
    pub(super) left: f32,
    pub(super) right: f32,
}

/// Divides the lines and the blocks of a page at its gutter, if the seams show one. A block's right half
/// gets the next number, which must be unused.
pub(super) fn divide(lines: &mut Vec<Line>, seams: &[Seam]) {
    let mut counts = BTreeMap::<i32, usize>::new();
    for seam in seams {
        let bytes = lines.get(seam.line).map_or(0, |it| it.text.len());
        if seam.byte >= LONG_LINE_BYTES && seam.byte + LONG_LINE_BYTES < bytes {
            *counts.entry(seam.right.round() as i32).or_default() += 1;
        }
    }
    let best = counts.into_iter().max_by_key(|(_, count)| *count);
    let Some((place, LINES_MIN..)) = best else {
        return;
    };
    let gutter = place as f32 - 1.0;
    for seam in seams
        .iter()
        .filter(|it| (it.left..it.right).contains(&gutter))
    {
        let line = lines.get_mut(seam.line);
        let Some(line) = line.filter(|it| it.text.len() > seam.byte) else {
            continue;
        };
        let mut right = Line {
            text: line.text[seam.byte + 1..].to_owned(),
            ..*line
        };
        right.area.left = seam.right;
        line.area.right = seam.left;
        line.text.truncate(seam.byte);
        lines.push(right);
    }
    for line in lines.iter_mut().filter(|it| it.area.left > gutter) {
        line.block += 1;
    }
    lines.sort_by(|one, other| {
        let by_height = one.area.top.total_cmp(&other.area.top);
        one.block.cmp(&other.block).then(by_height)
    });
}
