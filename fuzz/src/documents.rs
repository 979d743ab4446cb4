//! Documents in every format that is parsed in the process.

use std::io::{Cursor, Write};

use holdfast_documents::{Format, Reader, Reading, exceeds_tokens};
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

/// The smallest size of passages gives the most cuts.
const TOKENS: usize = 32;

/// Reads the input in each format, and as the XML of a Word file. No passage may be empty or too long.
pub fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input).replace('\0', "");
    for format in [
        Format::Text,
        Format::Markdown,
        Format::Mdx,
        Format::Rst,
        Format::Html,
    ] {
        check(text.as_bytes(), format);
    }
    check(input, Format::Word);
    check(&as_word_file(input), Format::Word);
}

fn check(bytes: &[u8], format: Format) {
    let reader = Reader {
        reading: Reading::LATEST,
        tokens: TOKENS,
        encoding: None,
    };
    for passage in reader
        .read(bytes, format)
        .iter()
        .flat_map(|it| &it.passages)
    {
        let searched = format!("{}\n{}", passage.context, passage.text);
        assert!(!passage.text.trim().is_empty(), "{format:?}");
        assert!(
            !exceeds_tokens(&searched, TOKENS),
            "{format:?}: {searched:?}"
        );
    }
}

fn as_word_file(xml: &[u8]) -> Vec<u8> {
    let relations = br#"<Relationship Type="/officeDocument" Target="w/body.xml"/>"#;
    let stored = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in [
        ("_rels/.rels", &relations[..]),
        ("w/body.xml", xml),
        ("w/styles.xml", xml),
        ("w/footnotes.xml", xml),
    ] {
        zip.start_file(name, stored).expect("it is in memory");
        zip.write_all(bytes).expect("it is in memory");
    }
    zip.finish().expect("it is in memory").into_inner()
}
