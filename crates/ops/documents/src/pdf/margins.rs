//! Removes the headers, footers and numbers that pages repeat.

use std::collections::HashMap;

use super::{
    lines::{Area, Line, Page},
    rows,
};

/// The share of a page's height in which a header or a footer lies.
const MARGIN: f32 = 0.18;
/// A line this close to the edge needs no gap to set it apart.
const EDGE: f32 = 0.035;
/// On how many pages a line must be, unless the file has only two.
const REPEATS_MIN: usize = 3;

/// What a line has in common with its repetitions.
#[derive(PartialEq, Eq, Hash)]
enum Pattern {
    Text(String),
    /// The letters around a number, and by how much that is ahead of the page.
    Numbered(String, i64),
}

/// Removes the repeated lines of at most `size_max`. Larger ones are headings.
pub(super) fn remove_repeated(pages: &mut [Page], size_max: f32) {
    let mut pages_with: HashMap<(i32, Pattern), Vec<i64>> = HashMap::new();
    for (number, page) in (1..).zip(&*pages) {
        for line in margin_bands(page).iter().flatten() {
            for key in keys(line, number) {
                let numbers = pages_with.entry(key).or_default();
                numbers.extend((numbers.last() != Some(&number)).then_some(number));
            }
        }
    }
    let repeats_min = pages.len().clamp(2, REPEATS_MIN);
    for (number, page) in (1..).zip(pages) {
        // Left and right pages may differ, so the next repetition is up to two pages away.
        let is_repeated = |key: &(i32, Pattern)| {
            let is_on = |distance: i64| pages_with[key].binary_search(&(number + distance)).is_ok();
            pages_with[key].len() >= repeats_min && [-2, -1, 1, 2].into_iter().any(is_on)
        };
        let repeated = |line: &Line| {
            let keys = keys(line, number).into_iter();
            Vec::from_iter(keys.filter(|it| line.size <= size_max && is_repeated(it)))
        };
        let is_furniture = |band: &Vec<&Line>| {
            let is_numbered = |it: &(i32, Pattern)| matches!(it.1, Pattern::Numbered(..));
            // The name of the chapter often stands beside the number of the page.
            band.iter().any(|it| repeated(it).iter().any(is_numbered))
                || band.iter().all(|it| !repeated(it).is_empty())
        };
        let bands = margin_bands(page).into_iter().filter(is_furniture);
        let areas = Vec::from_iter(bands.map(Area::around));
        let is_in =
            |line: &Line, it: &Area| it.top <= line.area.top && line.area.bottom <= it.bottom;
        page.lines
            .retain(|line| !areas.iter().any(|it| is_in(line, it)));
    }
}

/// The one or two bands at the top and at the bottom that a gap sets apart from the body.
fn margin_bands(page: &Page) -> Vec<Vec<&Line>> {
    let bands = rows::bands(&page.lines);
    let area = |band: &Vec<&Line>| Area::around(band.iter().copied());
    let has_gap_above = |place: &usize| {
        let (above, below) = (area(&bands[place - 1]), area(&bands[*place]));
        let is_at_edge =
            above.bottom < EDGE * page.height || below.top > (1.0 - EDGE) * page.height;
        is_at_edge || below.top - above.bottom > 0.8 * above.height().min(below.height())
    };
    let count = bands.len();
    let header_end = (1..count.min(3)).rfind(has_gap_above).unwrap_or(0);
    let footer_start = (count.saturating_sub(2).max(1)..count).find(has_gap_above);
    let header = bands[..header_end]
        .iter()
        .filter(|it| area(it).bottom < MARGIN * page.height);
    let footer = bands[footer_start.unwrap_or(count)..].iter();
    let footer = footer.filter(|it| area(it).top > (1.0 - MARGIN) * page.height);
    header
        .chain(footer)
        .filter(|it| it.len() <= 4)
        .cloned()
        .collect()
}

/// The height of a line on this page, with each pattern that it fits.
fn keys(line: &Line, page: i64) -> Vec<(i32, Pattern)> {
    let text = &line.text;
    let mut patterns = vec![Pattern::Text(text.clone())];
    let letters = String::from_iter(text.chars().filter(|c| c.is_alphabetic()));
    // The number of a section, such as 2.1, is not that of a page.
    let numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    for number in numbers.filter_map(|it| it.parse::<u16>().ok()).take(4) {
        let ahead = i64::from(number) - page;
        // Words with a number far from that of the page rather count something else.
        if letters.is_empty() || (ahead <= 2 && letters.len() <= 100) {
            patterns.push(Pattern::Numbered(letters.clone(), ahead));
        }
    }
    patterns.extend(roman(text).map(|it| Pattern::Numbered(String::new(), it - page)));
    let height = (line.area.bottom / 4.0).round() as i32;
    Vec::from_iter(patterns.into_iter().map(|it| (height, it)))
}

/// The value of a small Roman numeral in lower case.
pub(super) fn roman(text: &str) -> Option<i64> {
    let units = ["", "i", "ii", "iii", "iv", "v", "vi", "vii", "viii", "ix"];
    let rest = text.trim_start_matches('x');
    let value = 10 * (text.len() - rest.len()) + units.iter().position(|it| *it == rest)?;
    (1..40).contains(&value).then_some(value as i64)
}
