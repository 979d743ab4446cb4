//! The parts into which a document is cut.

use std::rc::Rc;

/// Maximum number of passages of one document. Each is a row with a vector, so a small file of many
/// tiny sections would otherwise cost much memory and many calls to a model.
pub(crate) const PASSAGES_MAX: usize = 50_000;

/// A part of a document that is searched by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passage {
    /// The title of the document. It is empty if there is none, and in the first reading.
    pub title: Rc<str>,
    /// The title and the headings above the passage, from the outermost, separated by ` > `.
    pub heading: Rc<str>,
    /// What is searched together with the text: `heading`, shortened if it would take more than a third
    /// of the passage's tokens. The text leaves room for it. It is empty in the first reading.
    pub context: Rc<str>,
    /// The page of a PDF file, from 1.
    pub page: Option<u32>,
    /// The text, which is never empty. In the first reading, that of a section begins with its heading.
    pub text: String,
}
