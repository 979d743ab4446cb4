//! Why a filter was refused, and where.

use std::fmt::Write as _;

use holdfast_types::{Code, Coded};

/// Maximum length of an excerpt of the filter's text in a message, in bytes.
const EXCERPT_BYTES: usize = 60;

/// Why a filter is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot parse expression: position {position}: {message}")]
pub struct ExprError {
    /// Byte offset in the text where the problem starts.
    pub position: usize,
    /// What was expected or is wrong. Its length is limited, even for a long text.
    pub message: String,
    /// [`Code::InvalidArgument`], or [`Code::Unsupported`] for features that Milvus has and
    /// Holdfast does not.
    pub code: Code,
}

impl ExprError {
    pub(crate) fn new(position: usize, message: impl Into<String>) -> Self {
        Self {
            position,
            message: message.into(),
            code: Code::InvalidArgument,
        }
    }

    pub(crate) fn unsupported(position: usize, what: impl std::fmt::Display) -> Self {
        Self {
            position,
            message: format!("{what} is not supported by Holdfast"),
            code: Code::Unsupported,
        }
    }
}

impl Coded for ExprError {
    fn code(&self) -> Code {
        self.code
    }
}

/// `text` in quotes, escaped, and shortened to a limited length.
pub(crate) fn excerpt(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        if out.len() > EXCERPT_BYTES {
            out.push_str("...");
            break;
        }
        if c.is_control() || c == '"' || c == '\\' {
            write!(out, "{}", c.escape_default()).expect("writing to a String cannot fail");
        } else {
            out.push(c);
        }
    }
    out.push('"');
    out
}
