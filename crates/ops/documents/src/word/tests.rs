//! What is read of a Word file, and which are refused.

use std::io::{Cursor, Write};

use zip::{ZipWriter, write::SimpleFileOptions};

use crate::{Format, Reading, testing};

const RELATIONS: &str = r#"<Relationships><Relationship Type="x/officeDocument" Target="/word/document2.xml"/></Relationships>"#;
const STYLES: &str = r#"<w:styles>
    <w:style w:styleId="Titel"><w:name w:val="Title"/></w:style>
    <w:style w:styleId="berschrift1"><w:name w:val="heading 1"/></w:style>
    <w:style w:styleId="Own"><w:name w:val="Own"/><w:basedOn w:val="berschrift1"/></w:style>
    <w:style w:styleId="Toc"><w:name w:val="toc 1"/></w:style>
    <w:style w:styleId="Code"><w:name w:val="Source Code"/></w:style>
    <w:style w:styleId="Loop"><w:basedOn w:val="Loop"/></w:style>
</w:styles>"#;
const NOTES: &str = r#"<w:footnotes><w:footnote w:id="2"><w:p><w:r><w:t>A note</w:t></w:r></w:p></w:footnote></w:footnotes>"#;

fn file(body: &str) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, xml) in [
        ("_rels/.rels", RELATIONS),
        ("word/styles.xml", STYLES),
        ("word/footnotes.xml", NOTES),
        (
            "word/document2.xml",
            &format!("<w:document>{body}</w:document>"),
        ),
    ] {
        zip.start_file(name, SimpleFileOptions::default()).unwrap();
        zip.write_all(xml.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

fn run(format: &str, text: &str) -> String {
    format!("<w:r><w:rPr>{format}</w:rPr><w:t>{text}</w:t></w:r>")
}

fn paragraph(style: &str, text: &str) -> String {
    format!(
        r#"<w:p><w:pPr><w:pStyle w:val="{style}"/></w:pPr>{}</w:p>"#,
        run("", text)
    )
}

#[track_caller]
fn check(body: &[String], expect: &[&str]) {
    testing::check(Format::Word, file(&body.concat()), expect);
}

#[test]
fn styles_say_what_a_paragraph_is() {
    let body = [
        ("Titel", "Handbook"),
        ("Toc", "Leave 2"),
        ("berschrift1", "Leave"),
        ("Loop", "Q&amp;A"),
        ("Own", "Build"),
        ("Code", "if a:"),
        ("Code", "  b"),
    ];
    check(
        &body.map(|(style, text)| paragraph(style, text)),
        &["[Handbook > Leave] Q&A", "[Handbook > Build] if a:\n  b"],
    );
}

#[test]
fn runs_are_read_as_they_are_shown() {
    let raised = r#"<w:vertAlign w:val="superscript"/>"#;
    let body = [
        "<w:p>".to_owned(),
        run("", "Wo") + &run("<w:b/>", "rd") + "<w:r><w:tab/></w:r>",
        run("", "2") + &run(raised, "3") + &run(raised, "1") + &run("", "B "),
        format!(
            "<w:del>{}</w:del><w:ins>{}</w:ins>",
            run("", "old"),
            run("", "new")
        ),
        run("<w:vanish/>", "hidden") + "<w:r><w:instrText>PAGE</w:instrText></w:r>",
        r#"<w:r><w:footnoteReference w:id="2"/></w:r>"#.to_owned() + &run("", "end"),
        "</w:p>".to_owned(),
    ];
    check(&body, &["Word 2^31 B new end\n\nA note"]);
}

#[test]
fn a_text_box_is_read_once() {
    let boxed = paragraph("", "Boxed");
    let both = format!("<mc:Choice>{boxed}</mc:Choice><mc:Fallback>{boxed}</mc:Fallback>");
    check(
        &[format!("<w:p>{}{both}</w:p>", run("", "Text"))],
        &["Text\nBoxed"],
    );
}

#[test]
fn a_long_table_repeats_its_first_row() {
    let row = |cells: [&str; 2]| {
        let cells = cells.map(|it| format!("<w:tc>{}</w:tc>", paragraph("", it)));
        format!("<w:tr>{}</w:tr>", cells.concat())
    };
    let table = format!(
        "<w:tbl>{}{}</w:tbl>",
        row(["Name", "Days"]),
        row(["Ada", "30"]).repeat(200)
    );
    let passages = testing::read(Format::Word, file(&table));
    assert!(passages.len() > 2);
    assert!(
        passages
            .iter()
            .all(|it| it.text.starts_with("Name | Days\nAda | 30"))
    );
}

#[test]
fn other_files_are_refused_with_a_reason() {
    for (bytes, reason) in [
        (b"Text".to_vec(), "no Word file"),
        (b"\xd0\xcf\x11\xe0".to_vec(), "encrypted"),
        (file("<w:p>"), "no Word file"),
        (file(&paragraph("", "&own;")), "no Word file"),
        (file(&"<a>".repeat(300)), "nested"),
    ] {
        let error = testing::read_with(Reading::Second, 256, Format::Word, &bytes).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
