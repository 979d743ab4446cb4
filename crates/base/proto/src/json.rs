//! Converts values and rows in JSON to the protobuf messages of requests.
//!
//! | module     | responsibility                          |
//! |------------|-----------------------------------------|
//! | [`read`]   | lists and objects, piece by piece       |
//! | [`scalar`] | numbers, truth values and text          |
//! | [`vector`] | vectors                                 |
//! | `column`   | the values of one field                 |
//! | `structs`  | the values of an array of structs       |
//! | [`rows`]   | rows as columns                         |
//! | [`mod@write`] | values in answers and files          |

mod column;
pub mod read;
pub mod rows;
pub mod scalar;
mod structs;
pub mod vector;
pub mod write;

/// An error message to which the caller prepends the path of the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem(pub(crate) String);

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<serde_json::Error> for Problem {
    fn from(error: serde_json::Error) -> Self {
        Self(error.to_string())
    }
}
