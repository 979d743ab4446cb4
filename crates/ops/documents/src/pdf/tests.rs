//! What is inferred from the places of words. These tests give the output of `pdftotext`, and don't run it.

use super::{lines::File, write};
use crate::{cuts::Lines, labels, outline::Outline, testing::shown};

/// The left edge, the top and the size of a block, and its lines.
type Block<'t> = (f32, f32, f32, &'t str);

#[track_caller]
fn check(pages: &[Vec<Block<'_>>], expect: &[&str]) {
    let mut output = String::new();
    for page in pages {
        output += "<page width=\"600\" height=\"800\">\n";
        for &(start, mut top, size, block) in page {
            for line in block.lines() {
                let mut left = start;
                for word in line.split(' ') {
                    let right = left + word.len() as f32 * size / 2.0;
                    let bottom = top + size;
                    output += &format!(
                        "<word xMin=\"{left}\" yMin=\"{top}\" xMax=\"{right}\" yMax=\"{bottom}\">{word}</word>\n"
                    );
                    left = right + size / 2.0;
                }
                output += "</line>\n";
                top += 1.2 * size;
            }
            output += "</block>\n";
        }
        output += "</page>\n";
    }
    let mut outline = Outline::default();
    write(File::parse(&output), &mut outline);
    let passages = labels::passages(outline, 256, Lines::Wrapped).unwrap();
    assert_eq!(shown(&passages), expect);
}

fn body(text: &str) -> Block<'_> {
    (50.0, 200.0, 10.0, text)
}

#[test]
fn repeated_headers_and_numbers_of_pages_are_left_out() {
    let page = |chapter, number, text| {
        let header = [(50.0, 30.0, 10.0, chapter), (500.0, 30.0, 10.0, number)];
        [&header[..], &[body(text), (50.0, 760.0, 10.0, "Acme")]].concat()
    };
    let pages = [
        page("Ships", "7", "One"),
        page("Ports", "8", "Two"),
        page("Tides", "9", "Three"),
    ];
    check(&pages, &["One", "Two", "Three"]);
}

#[test]
fn first_lines_that_differ_stay() {
    let page = |first| vec![(50.0, 30.0, 10.0, first), body("Due")];
    check(
        &[page("Invoice 41"), page("Invoice 42")],
        &["Invoice 41\n\nDue", "Invoice 42\n\nDue"],
    );
}

#[test]
fn larger_type_is_a_heading() {
    let text = "The tide comes in twice a day, and so do the ships.";
    let page = vec![
        (50.0, 100.0, 20.0, "Ports"),
        (50.0, 150.0, 13.0, "Tides"),
        body(text),
    ];
    check(&[page], &[&format!("[Ports > Tides] {text}")]);
}

#[test]
fn cells_come_together_in_their_rows() {
    let page = vec![
        body("sign\nd"),
        (50.0, 236.0, 10.0, "p"),
        (200.0, 200.0, 10.0, "meaning\na folder with\nfiles\na pipe"),
    ];
    check(
        &[page],
        &["sign | meaning\nd | a folder with files\np | a pipe"],
    );
}

#[test]
fn columns_of_prose_are_read_one_after_the_other() {
    let left = ["the left column has lines of prose"; 3].join("\n");
    let right = ["the right column has lines as well"; 3].join("\n");
    let page = vec![body(&left), (320.0, 200.0, 10.0, &right)];
    check(&[page], &[&format!("{left}\n\n{right}")]);
}

#[test]
fn lines_across_a_narrow_gutter_are_divided() {
    let [left, right] = [
        "the left column has lines of prose",
        "the right column has lines as well",
    ];
    let both = vec![format!("{left}  {right}"); 5].join("\n");
    let apart = [left, right].map(|it| [it; 5].join("\n")).join("\n\n");
    check(&[vec![body(&both)]], &[&apart]);
}

#[test]
fn a_cell_may_begin_above_its_neighbour() {
    let page = vec![
        body("a"),
        (200.0, 200.0, 10.0, "one"),
        (50.0, 228.0, 10.0, "b"),
        (200.0, 216.0, 10.0, "two\nthree\nfour"),
    ];
    check(&[page], &["a | one\nb | two three four"]);
}

#[test]
fn contents_are_left_out_and_prices_are_not() {
    let contents = "A . . . . . . 1\nB . . . . . . 1\nC 2\nD . . . . . . 2\nE . . . . . . 2";
    let prices = "A ........ 9\nB ........ 4\nC ........ 7\nD ........ 3";
    check(
        &[vec![body(contents)], vec![body(prices)]],
        &["A … 9\nB … 4\nC … 7\nD … 3"],
    );
}

#[test]
fn a_hyphen_stays_unless_the_document_shows_that_it_divides_a_word() {
    check(&[vec![body("a well-\nknown port")]], &["a well-known port"]);
    check(
        &[vec![body(
            "example, exam-\nple, har-\nbour, well, known, well-\nknown",
        )]],
        &["example, example, harbour, well, known, well-known"],
    );
}
