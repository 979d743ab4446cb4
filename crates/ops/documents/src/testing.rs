//! What the tests of all readers use.

use crate::{Format, Passage, Reader, Reading};

pub(crate) fn read_with(
    reading: Reading,
    tokens: usize,
    format: Format,
    bytes: &[u8],
) -> anyhow::Result<Vec<Passage>> {
    let reader = Reader {
        reading,
        tokens,
        encoding: None,
    };
    Ok(reader.read(bytes, format)?.passages)
}

pub(crate) fn read(format: Format, document: impl AsRef<[u8]>) -> Vec<Passage> {
    read_with(Reading::Second, 256, format, document.as_ref()).unwrap()
}

/// Compares the passages of a document, each written as `[heading] text`, or only as its text.
#[track_caller]
pub(crate) fn check(format: Format, document: impl AsRef<[u8]>, expect: &[&str]) {
    assert_eq!(shown(&read(format, document)), expect);
}

pub(crate) fn shown(passages: &[Passage]) -> Vec<String> {
    let show = |it: &Passage| match &*it.heading {
        "" => it.text.clone(),
        heading => format!("[{heading}] {}", it.text),
    };
    passages.iter().map(show).collect()
}
