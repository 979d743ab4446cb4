//! The two graphs of the default model: with weights of 32 bits, and with weights of 8 bits, which is faster.
//!
//! A function does not record its bits, only the hash of its files. The store has either graph in the same
//! form, so release 0.6.0 finds the right one by that hash, and runs it.

use std::str::FromStr;

use crate::options::{DEFAULT_MODEL, split_revision};

/// The size of the weights of a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Bits {
    Eight,
    ThirtyTwo,
}

impl Bits {
    /// The graphs with which a model may run, the smallest first.
    ///
    /// An x86 processor without VNNI adds two products of a byte and a weight in 16 bits, and saturates. The
    /// weights of the default model are within ±64, so that can't happen, and all processors multiply exactly.
    /// With the 8-bit file of another model, two nodes could give a text very different vectors.
    pub(super) fn of_model(name: &str) -> &'static [Self] {
        if split_revision(name).0 == DEFAULT_MODEL {
            &[Self::Eight, Self::ThirtyTwo]
        } else {
            &[Self::ThirtyTwo]
        }
    }

    /// The path of the graph among the files of a model.
    pub(super) const fn graph(self) -> &'static str {
        match self {
            Self::Eight => "onnx/model_quantized.onnx",
            Self::ThirtyTwo => "onnx/model.onnx",
        }
    }

    /// The name of the folder for a download, and of the note in the store. No model has a `+` in its name, so
    /// earlier releases never take the files with 8 bits for those of a new function.
    pub(super) fn label(self, name: &str) -> String {
        match self {
            Self::Eight => format!("{name}+8bit"),
            Self::ThirtyTwo => name.to_owned(),
        }
    }
}

impl FromStr for Bits {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "8" => Ok(Self::Eight),
            "32" => Ok(Self::ThirtyTwo),
            other => Err(format!("{other:?} is neither 8 nor 32")),
        }
    }
}

/// Whether a model may run with 8 bits.
pub(super) fn has_8_bits(name: &str) -> bool {
    Bits::of_model(name).contains(&Bits::Eight)
}
