//! Reads the XML files in the zip archive of a Word file, within a limit on what they unpack to.

use std::io::{BufReader, Cursor, Read};

use anyhow::{Context, bail, ensure};
use quick_xml::{
    Reader,
    escape::resolve_predefined_entity,
    events::{BytesStart, Event},
};
use zip::{ZipArchive, result::ZipError};

pub(super) const NOT_WORD: &str = "it is no Word file, or damaged: save it as .docx again";
/// How much XML is unpacked for one document, whatever sizes the archive states.
const XML_BYTES_MAX: u64 = 128 << 20;
/// Maximum number of files in the archive. Its directory is kept in memory.
const FILES_MAX: usize = 20_000;
/// Maximum number of directories, which archives within the archive have too. Each may be tried.
const DIRECTORIES_MAX: usize = 200;
const DEPTH_MAX: usize = 256;
/// How files of Word 97 and encrypted ones begin.
const COMPOUND_FILE: &[u8] = b"\xd0\xcf\x11\xe0";

/// What an XML file has next. Names are without their prefix.
pub(super) enum Part<'p> {
    Start(Tag<'p>),
    End(&'p str),
    /// Text in an element `t`, where Word has all that it shows.
    Text(&'p str),
}

pub(super) struct Tag<'t>(&'t BytesStart<'t>);

impl Tag<'_> {
    pub(super) fn name(&self) -> &str {
        self.0.local_name().into_inner()
    }

    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        let mut attributes = self.0.attributes();
        let mut valid = attributes.with_checks(false).map_while(Result::ok);
        let found = valid.find(|it| it.key.local_name().as_ref() == name)?;
        Some(found.value.into_owned())
    }

    /// Whether the element turns its property on, as it does without a value.
    pub(super) fn is_on(&self) -> bool {
        !matches!(
            self.attribute("val").as_deref(),
            Some("0" | "false" | "off")
        )
    }
}

pub(super) struct Package<'b> {
    archive: ZipArchive<Cursor<&'b [u8]>>,
    /// How much more may be unpacked.
    bytes_left: u64,
}

impl<'b> Package<'b> {
    pub(super) fn open(bytes: &'b [u8]) -> anyhow::Result<Self> {
        ensure!(
            !bytes.starts_with(COMPOUND_FILE),
            "it is encrypted, or in Word's old format: save it as .docx without a password"
        );
        let count = |signature| memchr::memmem::find_iter(bytes, signature).count();
        ensure!(
            count(b"PK\x01\x02") <= FILES_MAX && count(b"PK\x05\x06") <= DIRECTORIES_MAX,
            "it has more than {FILES_MAX} files or {DIRECTORIES_MAX} archives in it: divide it"
        );
        Ok(Self {
            archive: ZipArchive::new(Cursor::new(bytes)).context(NOT_WORD)?,
            bytes_left: XML_BYTES_MAX,
        })
    }

    /// The name of the file with the document's body.
    pub(super) fn main_part(&mut self) -> anyhow::Result<String> {
        let mut name = None;
        self.read("_rels/.rels", &[], |part| {
            if let Part::Start(tag) = part
                && tag
                    .attribute("Type")
                    .is_some_and(|it| it.ends_with("/officeDocument"))
            {
                name = tag.attribute("Target");
            }
            Ok(())
        })?;
        // Workbooks and presentations are packed alike.
        let is_of_word = |it: &String| !it.contains("xl/") && !it.contains("ppt/");
        name.filter(is_of_word).context(NOT_WORD)
    }

    /// Hands the parts of a file to `take`, without the `skipped` elements. Returns whether it exists.
    pub(super) fn read(
        &mut self,
        name: &str,
        skipped: &[&str],
        mut take: impl FnMut(Part<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let file = match self.archive.by_name(name.trim_start_matches('/')) {
            Err(ZipError::FileNotFound) => return Ok(false),
            other => other.context(NOT_WORD)?,
        };
        let too_large = || {
            format!(
                "it unpacks to more than {} MiB: divide it",
                XML_BYTES_MAX >> 20
            )
        };
        ensure!(file.size() <= self.bytes_left, too_large());
        let mut limited = file.take(self.bytes_left + 1);
        let outcome = parse(&mut BufReader::new(&mut limited), skipped, &mut take);
        self.bytes_left = limited.limit().checked_sub(1).with_context(too_large)?;
        outcome.map(|()| true)
    }
}

fn parse(
    xml: &mut dyn std::io::BufRead,
    skipped: &[&str],
    take: &mut dyn FnMut(Part<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut reader = Reader::from_reader(xml);
    reader.config_mut().expand_empty_elements = true;
    let mut buffer = Vec::new();
    let mut depth = 0;
    let mut skipped_depth = None;
    let mut is_in_text = false;
    loop {
        buffer.clear();
        match reader.read_event_into(&mut buffer).context(NOT_WORD)? {
            Event::Start(start) => {
                depth += 1;
                ensure!(
                    depth <= DEPTH_MAX,
                    "it is nested more than {DEPTH_MAX} levels deep"
                );
                let tag = Tag(&start);
                if skipped_depth.is_none() && skipped.contains(&tag.name()) {
                    skipped_depth = Some(depth);
                } else if skipped_depth.is_none() {
                    is_in_text = tag.name() == "t";
                    take(Part::Start(tag))?;
                }
            }
            Event::End(end) => {
                is_in_text = false;
                if skipped_depth.is_none() {
                    take(Part::End(end.local_name().into_inner()))?;
                }
                skipped_depth.take_if(|it| *it == depth);
                depth -= 1;
            }
            Event::Text(text) if is_in_text => take(Part::Text(&text))?,
            Event::CData(text) if is_in_text => take(Part::Text(&text))?,
            // Entities that the file defines are not expanded.
            Event::GeneralRef(name) if is_in_text => {
                match name.resolve_char_ref().context(NOT_WORD)? {
                    Some(c) => take(Part::Text(c.encode_utf8(&mut [0; 4])))?,
                    None => {
                        let text = resolve_predefined_entity(&name);
                        take(Part::Text(text.context(NOT_WORD)?))?;
                    }
                }
            }
            Event::Eof if depth == 0 => return Ok(()),
            Event::Eof => bail!(NOT_WORD),
            _ => {}
        }
    }
}
