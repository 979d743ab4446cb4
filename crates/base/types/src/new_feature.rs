//! The features that the previous release would misread. They need the newest format level.

use std::fmt;

/// Something that a store may have only at the newest format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFeature {
    /// An analyzer with the tokenizer `multilingual`.
    MultilingualTokenizer,
    /// A [rounded](crate::stored_as) field.
    RoundedVectors,
    /// Compressed columns in the files of segments.
    CompressedSegmentFiles,
    /// Compressed records in the files of the archive.
    CompressedArchiveFiles,
}

impl fmt::Display for NewFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MultilingualTokenizer => "the tokenizer `multilingual`",
            Self::RoundedVectors => "vectors with `stored_as` = `float16`",
            Self::CompressedSegmentFiles => "compressed segment files",
            Self::CompressedArchiveFiles => "compressed archive files",
        })
    }
}
