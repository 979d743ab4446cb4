//! Reads the text and the headings of HTML. It builds no tree, so deep nesting costs nothing.

use std::convert::Infallible;

use encoding_rs::Encoding;
use html5gum::{
    Span, Tokenizer,
    emitters::callback::{CallbackEmitter, CallbackEvent},
};

use super::outline::Outline;

/// How far into a file a browser looks for the declaration of its encoding.
const DECLARATION_BYTES: usize = 1_024;

/// The encoding that a `meta` element names.
pub(super) fn declared_encoding(bytes: &[u8]) -> Option<&'static Encoding> {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(DECLARATION_BYTES)]);
    let start = start.to_ascii_lowercase();
    let (_, rest) = start.split_once("charset=")?;
    let mut words = rest.split(['"', '\'', ' ', ';', '/', '>']);
    Encoding::for_label_no_replacement(words.find(|it| !it.is_empty())?.as_bytes())
}

pub(super) fn read(text: &str, outline: &mut Outline) {
    let mut reader = Reader {
        outline,
        opening: Vec::new(),
        skipped: None,
        is_preformatted: false,
    };
    let mut emitter = CallbackEmitter::new(|event: CallbackEvent<'_>, _: Span<()>| {
        reader.take(&event);
        None::<Infallible>
    });
    emitter.naively_switch_states(true);
    // The tokenizer yields nothing: it only calls the reader.
    Tokenizer::new_with_emitter(text, emitter).for_each(drop);
}

struct Reader<'o> {
    outline: &'o mut Outline,
    /// The name of the start tag that is being read.
    opening: Vec<u8>,
    /// The element whose content is left out, and how many elements of its name are open.
    skipped: Option<(Vec<u8>, usize)>,
    is_preformatted: bool,
}

impl Reader<'_> {
    fn take(&mut self, event: &CallbackEvent<'_>) {
        match *event {
            CallbackEvent::OpenStartTag { name } => name.clone_into(&mut self.opening),
            CallbackEvent::CloseStartTag { self_closing } => {
                let name = std::mem::take(&mut self.opening);
                self.start(&name);
                if self_closing {
                    self.end(&name);
                }
            }
            CallbackEvent::EndTag { name } => self.end(name),
            CallbackEvent::String { value } if self.skipped.is_none() => {
                let text = String::from_utf8_lossy(value);
                if self.is_preformatted {
                    self.outline.add(&text);
                } else {
                    self.outline.add_words(&text);
                }
            }
            _ => {}
        }
    }

    fn start(&mut self, name: &[u8]) {
        if let Some((skipped, depth)) = &mut self.skipped {
            *depth += usize::from(skipped == name);
            return;
        }
        match name {
            b"script" | b"style" | b"noscript" | b"template" | b"iframe" | b"svg" | b"nav" => {
                self.skipped = Some((name.to_owned(), 1));
            }
            b"title" => self.outline.begin_heading(0),
            [b'h', digit @ b'1'..=b'6'] => self.outline.begin_heading(digit - b'0'),
            b"td" | b"th" => self.outline.begin_cell(),
            _ => self.separate(name),
        }
        self.is_preformatted |= name == b"pre";
    }

    fn end(&mut self, name: &[u8]) {
        if let Some((skipped, depth)) = &mut self.skipped {
            *depth -= usize::from(skipped == name);
            self.skipped.take_if(|(_, depth)| *depth == 0);
            return;
        }
        match name {
            b"title" | [b'h', b'1'..=b'6'] => self.outline.end_heading(),
            _ => self.separate(name),
        }
        self.is_preformatted &= name != b"pre";
    }

    /// Ends the line or the paragraph, if an element of this name has its own.
    fn separate(&mut self, name: &[u8]) {
        match name {
            b"br" | b"li" | b"tr" | b"dt" | b"dd" | b"div" | b"option" | b"summary"
            | b"caption" | b"figcaption" | b"address" => self.outline.end_line(),
            b"p" | b"pre" | b"blockquote" | b"ul" | b"ol" | b"dl" | b"table" | b"hr"
            | b"section" | b"article" | b"main" | b"aside" | b"header" | b"footer" | b"figure"
            | b"details" | b"form" => self.outline.end_paragraph(),
            _ => {}
        }
    }
}
