//! Small or awkward files must not take much memory or time, whether they are read or refused.

use std::{
    io::{Cursor, Write},
    time::{Duration, Instant},
};

use holdfast_documents::{Format, Reader, Reading};
use peak_alloc::PeakAlloc;
use zip::{ZipWriter, write::SimpleFileOptions};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The parser of Markdown needs the most.
const MEMORY_BYTES_MAX: usize = 600 << 20;
/// Far more than a build without optimisation needs, and far less than quadratic time.
const TIME_MAX: Duration = Duration::from_secs(90);

/// Reads a file, which must be refused with this reason if there is one.
#[track_caller]
fn check(format: Format, file: impl AsRef<[u8]>, reason: Option<&str>) {
    let reader = Reader {
        reading: Reading::LATEST,
        tokens: 256,
        encoding: None,
    };
    ALLOCATOR.reset_peak_usage();
    let before = ALLOCATOR.current_usage();
    let start = Instant::now();
    let outcome = reader.read(file.as_ref(), format);
    let time = start.elapsed();
    let memory = ALLOCATOR.peak_usage() - before;
    let line = std::panic::Location::caller().line();
    println!("line {line}: {time:.1?}, {} MiB", memory >> 20);
    match (outcome, reason) {
        (Ok(_), None) => {}
        (Err(error), Some(reason)) if format!("{error:#}").contains(reason) => {}
        (other, _) => panic!("{:?}", other.map(|it| it.passages.len())),
    }
    assert!(memory <= MEMORY_BYTES_MAX && time <= TIME_MAX);
}

/// One test, because the peak of memory is that of the process.
#[test]
fn memory_and_time_are_bounded() {
    html();
    markdown();
    rst();
    word();
}

fn numbered(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect()
}

fn html() {
    let too_many = Some("more than 1000000 tags");
    check(Format::Html, "<p>a".repeat(600_000), too_many);
    check(Format::Html, "<div>".repeat(200_000), None);
    check(
        Format::Html,
        "<q>".repeat(300) + &"</x>".repeat(20_000),
        None,
    );
    check(
        Format::Html,
        format!("<p {}>", numbered(300_000, |it| format!("a{it} "))),
        None,
    );
    // Each paragraph opens all of these again.
    let formats = numbered(100, |it| format!("<b id={it}>"));
    check(
        Format::Html,
        format!("<p>{formats}{}", "<p>a".repeat(20_000)),
        too_many,
    );
    check(
        Format::Html,
        format!("<pre>{}{}", " ".repeat(4 << 20), "a\n".repeat(200_000)),
        None,
    );
    let title = "a ".repeat(100_000);
    check(
        Format::Html,
        format!("<title>{title}</title><h1>{}</h1>", &title[..100_000]),
        None,
    );
}

fn markdown() {
    check(Format::Markdown, ">".repeat(100_000) + " a", None);
    check(
        Format::Markdown,
        "# a\n".repeat(60_000),
        Some("more than 50000 passages"),
    );
    check(
        Format::Markdown,
        "*a* ".repeat(1 << 20),
        Some("more than 1000000 tags"),
    );
    let table = format!(
        "{}\n{}\n{}\n",
        "|a".repeat(500),
        "|-".repeat(500),
        "a\n".repeat(500)
    );
    check(
        Format::Markdown,
        table.repeat(100),
        Some("more than 500000 cells"),
    );
    let aliases = numbered(40, |it| format!("a{}: &a{0} [*a{it}, *a{it}]\n", it + 1));
    check(
        Format::Markdown,
        format!("---\na0: &a0 x\n{aliases}title: *a40\n---\n"),
        None,
    );
    check(
        Format::Markdown,
        format!("---\na: {}\n---\n", "[".repeat(60_000)),
        None,
    );
    check(
        Format::Markdown,
        format!("+++\na = {}\n+++\n", "[".repeat(60_000)),
        None,
    );
    check(Format::Mdx, "{".repeat(300_000), None);
    check(Format::Mdx, "<A b='".repeat(50_000), None);
    check(
        Format::Mdx,
        " ".repeat(100_000) + &"<A/>\n".repeat(50_000),
        None,
    );
    check(
        Format::Mdx,
        "export const a = ".to_owned() + &"()".repeat(200_000),
        None,
    );
    check(
        Format::Mdx,
        " ".repeat(100_000) + &"<A\n/>".repeat(50_000),
        None,
    );
}

fn rst() {
    check(
        Format::Rst,
        "- ".repeat(50) + "a" + &"\n".repeat(199_000) + &" ".repeat(100) + "b",
        None,
    );
    check(
        Format::Rst,
        "\n".repeat(1 << 20),
        Some("more than 200000 lines"),
    );
    check(Format::Rst, "*a `b |c ".repeat(50_000), None);
    let text = "a".repeat(100_000);
    check(
        Format::Rst,
        format!(".. |a| replace:: {text}\n\n{}", "|a| ".repeat(100_000)),
        None,
    );
    check(
        Format::Rst,
        "a\n\n".to_owned() + &"= =\n".repeat(100_000),
        None,
    );
}

fn word() {
    let too_large = Some("unpacks to more than 128 MiB");
    let bomb = bomb(b" ", 4_000);
    assert!(bomb.len() < 8 << 20);
    check(Format::Word, &bomb, too_large);
    check(Format::Word, with_stated_size(bomb, 1_000), Some("damaged"));
    check(
        Format::Word,
        self::bomb(b"<t>aaaaaaaaaaaaaaaaaaaaaaaaa</t>", 30),
        Some("16 MiB of text"),
    );
    check(
        Format::Word,
        b"PK\x01\x02".repeat(30_000),
        Some("more than 20000 files"),
    );
}

/// A Word file whose body is a pattern, repeated for this many MiB.
fn bomb(pattern: &[u8], mebibytes: u32) -> Vec<u8> {
    let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), <_>::default());
    encoder
        .write_all(&pattern.repeat((1 << 20) / pattern.len()))
        .expect("it is in memory");
    encoder.flush().expect("it is in memory");
    // Flushed blocks can follow each other, so only one MiB is compressed. An empty block ends them.
    let packed = [
        &encoder.get_ref().repeat(mebibytes as usize)[..],
        b"\x03\x00",
    ]
    .concat();

    let relations = br#"<Relationship Type="/officeDocument" Target="body"/>"#;
    let stored = SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in [("_rels/.rels", &relations[..]), ("body", &packed)] {
        zip.start_file(name, stored).expect("it is in memory");
        zip.write_all(bytes).expect("it is in memory");
    }
    let mut file = zip.finish().expect("it is in memory").into_inner();
    let method = last_entry(&file) + 10;
    file[method] = 8;
    with_stated_size(file, mebibytes << 20)
}

fn with_stated_size(mut file: Vec<u8>, bytes: u32) -> Vec<u8> {
    let size = last_entry(&file) + 24;
    file[size..size + 4].copy_from_slice(&bytes.to_le_bytes());
    file
}

/// Where the directory of an archive describes its last file.
fn last_entry(file: &[u8]) -> usize {
    memchr::memmem::rfind(file, b"PK\x01\x02").expect("it has a file")
}
