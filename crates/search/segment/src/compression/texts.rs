//! Texts and JSON documents, each as one Zstandard frame.
//!
//! One value is too short to compress well alone, so the values of a column share a small dictionary.
//! It is in the metadata of the column's field, which every reader of the file has fetched already. A
//! dictionary has pieces of rows, so it is trained anew for each file, on the rows of that file only.

use std::{cell::RefCell, fmt, sync::Arc};

use arrow_array::{Array, ArrayRef, StringArray, builder::BinaryBuilder, cast::AsArray};
use arrow_buffer::{NullBufferBuilder, OffsetBuffer};
use arrow_schema::{DataType as Arrow, Field};
use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_types::{
    Category, DataType, FieldSchema,
    limits::{MAX_JSON_BYTES, MAX_TEXT_BYTES},
};
use zstd::zstd_safe::{self, DCtx, DDict};

use super::{CODEC_KEY, Compression, codec_of, with_entries};
use crate::{DamagedSegment, SegmentError, fields::downcast, file::blocks::damaged};

const CODEC: &str = "zstd";
/// The key in the metadata of an Arrow field that has the dictionary, in Base64.
const DICTIONARY_KEY: &str = "holdfast.dictionary";
/// Higher levels save only a few percent more of such short values.
const LEVEL: i32 = 1;

/// A smaller column is not worth the training of a dictionary.
const COLUMN_BYTES_MIN: usize = 1 << 20;
/// A column whose values are shorter on average stays plain: a frame has ten bytes of headers, and
/// filters read such columns most.
const VALUE_BYTES_MIN: usize = 100;
/// A column stays plain unless its sample shrinks to this share of its size.
const COMPRESSED_PERCENT_MAX: usize = 75;
/// The size of the sample from which a dictionary is trained.
const SAMPLE_BYTES: usize = 128 << 10;
/// Only the beginning of a longer value is sampled.
const SAMPLED_VALUE_BYTES_MAX: usize = 2 << 10;
/// A dictionary of eight times this size saves only 2 % more of English passages.
const DICTIONARY_BYTES_MAX: usize = 4 << 10;
const DICTIONARY_BYTES_MIN: usize = 1 << 10;
/// The dictionaries of a file share this size, so that a read by ranges gets the file's footer with
/// its first request.
const FILE_DICTIONARY_BYTES: usize = 8 << 10;

thread_local! {
    /// Creating a context takes much longer than decompressing a value.
    static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The size of the longest value that a compressed column of this field may have. `None` if the
/// field is never compressed. Keys are not, because merges compare them in place.
pub(crate) fn value_bytes_max(field: &FieldSchema) -> Option<usize> {
    let is_key = field.is_primary || field.is_partition_key || field.is_clustering_key;
    let has_texts = matches!(field.data_type.category(), Category::Text | Category::Json);
    let bytes_max = if field.data_type == DataType::Text {
        MAX_TEXT_BYTES
    } else {
        MAX_JSON_BYTES
    };
    (has_texts && !is_key).then_some(bytes_max)
}

/// One value of a column of texts, as it is stored.
#[derive(Clone, Copy)]
pub(crate) enum StoredText<'a> {
    Null,
    Plain(&'a [u8]),
    Compressed(&'a Decompressor, &'a [u8]),
}

impl<'a> StoredText<'a> {
    /// A row of a column, which is compressed if there is a decompressor.
    ///
    /// # Panics
    /// If the column has another type, which opening its file rules out.
    pub(crate) fn of(
        column: &'a dyn Array,
        decompressor: Option<&'a Decompressor>,
        row: usize,
    ) -> Self {
        match decompressor {
            _ if column.is_null(row) => Self::Null,
            None => Self::Plain(column.as_string::<i32>().value(row).as_bytes()),
            Some(decompressor) => {
                Self::Compressed(decompressor, column.as_binary::<i32>().value(row))
            }
        }
    }

    /// The length of the text in bytes.
    pub(crate) fn len(self) -> Result<usize, DamagedSegment> {
        match self {
            Self::Null => Ok(0),
            Self::Plain(text) => Ok(text.len()),
            Self::Compressed(decompressor, frame) => decompressor.text_bytes(frame),
        }
    }

    fn append_to(self, out: &mut Vec<u8>) -> Result<(), DamagedSegment> {
        match self {
            Self::Null => {}
            Self::Plain(text) => out.extend_from_slice(text),
            Self::Compressed(decompressor, frame) => decompressor.append(frame, out)?,
        }
        Ok(())
    }
}

/// Collects values in a plain column of texts.
pub(crate) fn plain_column<'a>(
    values: impl ExactSizeIterator<Item = StoredText<'a>> + Clone,
) -> Result<ArrayRef, SegmentError> {
    let bytes = values.clone().map(StoredText::len);
    let bytes = bytes.sum::<Result<usize, _>>()?;
    if bytes > i32::MAX as usize {
        let problem = "the values of a field take 2 GiB or more; ask for fewer rows";
        return Err(SegmentError::Unsupported(problem.to_owned()));
    }
    let mut texts = Vec::with_capacity(bytes);
    let mut offsets = Vec::with_capacity(values.len() + 1);
    let mut nulls = NullBufferBuilder::new(values.len());
    offsets.push(0);
    for value in values {
        value.append_to(&mut texts)?;
        offsets.push(texts.len() as i32);
        nulls.append(!matches!(value, StoredText::Null));
    }
    let offsets = OffsetBuffer::new(offsets.into());
    let column = StringArray::try_new(offsets, texts.into(), nulls.finish())?;
    Ok(Arc::new(column))
}

/// Compresses the values of one column.
pub(crate) struct Compressor {
    dictionary: Vec<u8>,
    context: zstd::bulk::Compressor<'static>,
    /// The share of its size to which the sample has shrunk.
    pub(crate) percent: usize,
}

impl Compressor {
    /// Whether a column with these values may gain from compression, judging by their sizes.
    pub(crate) fn is_candidate<'a>(
        field: &FieldSchema,
        values: impl Iterator<Item = StoredText<'a>>,
        compression: Compression,
    ) -> Result<bool, SegmentError> {
        let Some(bytes_max) = value_bytes_max(field).filter(|_| compression != Compression::Off)
        else {
            return Ok(false);
        };
        let (mut count, mut bytes) = (0, 0);
        for value in values {
            let len = value.len()?;
            if len > bytes_max {
                return Ok(false);
            }
            count += usize::from(len > 0);
            bytes += len;
        }
        let is_large = bytes >= COLUMN_BYTES_MIN.max(count * VALUE_BYTES_MIN);
        Ok(is_large || compression == Compression::Always)
    }

    /// Trains a dictionary for one of `columns` columns of a file. `sample` yields values from all
    /// over the column. `None` if they hardly shrink.
    pub(crate) fn train<'a>(
        sample: impl Iterator<Item = StoredText<'a>>,
        columns: usize,
        compression: Compression,
    ) -> Result<Option<Self>, SegmentError> {
        let mut texts = Vec::new();
        let mut lengths = Vec::new();
        for value in sample {
            let start = texts.len();
            value.append_to(&mut texts)?;
            texts.truncate(start + SAMPLED_VALUE_BYTES_MAX);
            lengths.extend(Some(texts.len() - start).filter(|len| *len > 0));
            if texts.len() >= SAMPLE_BYTES {
                break;
            }
        }
        let bytes =
            (FILE_DICTIONARY_BYTES / columns).clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX);
        // Training fails if there are only a few values. In a large column they are then so long that
        // they need no dictionary.
        let dictionary = zstd::dict::from_continuous(&texts, &lengths, bytes).unwrap_or_default();
        let mut context =
            zstd::bulk::Compressor::with_dictionary(LEVEL, &dictionary).map_err(zstd_failed)?;
        context.include_dictid(false).map_err(zstd_failed)?;

        let mut compressed = 0;
        let mut rest = &texts[..];
        for len in lengths {
            let text;
            (text, rest) = rest.split_at(len);
            compressed += context.compress(text).map_err(zstd_failed)?.len();
        }
        let percent = compressed * 100 / texts.len().max(1);
        let shrinks = percent <= COMPRESSED_PERCENT_MAX;
        Ok(
            (shrinks || compression == Compression::Always).then_some(Self {
                dictionary,
                context,
                percent,
            }),
        )
    }

    /// The field that the compressed column has in its file.
    pub(crate) fn stored_field(&self, plain: &Field) -> Field {
        let entries = [
            (CODEC_KEY, CODEC.to_owned()),
            (DICTIONARY_KEY, STANDARD.encode(&self.dictionary)),
        ];
        with_entries(plain, Arrow::Binary, entries)
    }

    /// Compresses a column of texts. Also returns the number of bytes that this saves.
    pub(crate) fn compress(&mut self, texts: &dyn Array) -> Result<(ArrayRef, u64), SegmentError> {
        let texts: &StringArray = downcast(texts)?;
        let mut frames = BinaryBuilder::with_capacity(texts.len(), texts.value_data().len() / 2);
        let mut frame = Vec::new();
        let mut saved = 0;
        for text in texts {
            frame.clear();
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                frame.reserve(zstd_safe::compress_bound(text.len()));
                let written = self.context.compress_to_buffer(text.as_bytes(), &mut frame);
                saved += text.len().saturating_sub(written.map_err(zstd_failed)?) as u64;
            }
            frames.append_option(text.map(|_| &frame));
        }
        Ok((Arc::new(frames.finish()), saved))
    }
}

fn zstd_failed(error: impl fmt::Display) -> SegmentError {
    SegmentError::Internal(format!("a text can't be compressed: {error}"))
}

/// Decompresses the values of one column of a file.
pub(crate) struct Decompressor {
    file: String,
    dictionary: DDict<'static>,
    value_bytes_max: usize,
}

impl fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Decompressor({})", self.file)
    }
}

impl Decompressor {
    /// The decompressor for the column of `field`, which is `stored` in a file. `None` if the column
    /// is plain. A column has no `field` if that was dropped.
    pub(crate) fn open(
        file: &str,
        stored: &Field,
        field: Option<&FieldSchema>,
    ) -> Result<Option<Self>, DamagedSegment> {
        let Some(codec) = codec_of(stored) else {
            return Ok(None);
        };
        let bad = |problem| {
            damaged(
                file,
                0,
                format!("the column of {} {problem}", stored.name()),
            )
        };
        let value_bytes_max = field
            .map_or(Some(MAX_TEXT_BYTES), value_bytes_max)
            .filter(|_| codec == CODEC && *stored.data_type() == Arrow::Binary)
            .ok_or_else(|| bad(format!("can't have the compression {codec:?}")))?;
        let dictionary = (stored.metadata().get(DICTIONARY_KEY))
            .and_then(|text| STANDARD.decode(text).ok())
            .and_then(|bytes| DDict::try_create(&bytes))
            .ok_or_else(|| bad("has no valid dictionary".to_owned()))?;
        Ok(Some(Self {
            file: file.to_owned(),
            dictionary,
            value_bytes_max,
        }))
    }

    /// Memory of the dictionary and its tables, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.dictionary.sizeof()
    }

    /// The length of a frame's text according to its header, which is within the field's limit.
    pub(crate) fn text_bytes(&self, frame: &[u8]) -> Result<usize, DamagedSegment> {
        if frame.is_empty() {
            return Ok(0);
        }
        // The library also reads the frames of its earliest versions, with code that is less tested.
        let is_current = frame.starts_with(&zstd_safe::MAGICNUMBER.to_le_bytes());
        let declared = is_current.then(|| zstd_safe::get_frame_content_size(frame).ok()?);
        let bytes = declared.flatten().and_then(|it| usize::try_from(it).ok());
        bytes
            .filter(|bytes| *bytes <= self.value_bytes_max)
            .ok_or_else(|| self.invalid("names no size, or one above the limit of its field"))
    }

    fn append(&self, frame: &[u8], out: &mut Vec<u8>) -> Result<(), DamagedSegment> {
        if frame.is_empty() {
            return Ok(());
        }
        let start = out.len();
        out.resize(start + self.text_bytes(frame)?, 0);
        if zstd_safe::find_frame_compressed_size(frame) != Ok(frame.len()) {
            return Err(self.invalid("is not one frame"));
        }
        let text = &mut out[start..];
        CONTEXT
            .with_borrow_mut(|it| it.decompress_using_ddict(text, frame, &self.dictionary))
            .map_err(|code| self.invalid(zstd_safe::get_error_name(code)))?;
        if std::str::from_utf8(text).is_err() {
            return Err(self.invalid("is not UTF-8"));
        }
        Ok(())
    }

    fn invalid(&self, problem: &str) -> DamagedSegment {
        let problem = format!("the checksums are correct, but a compressed value: {problem}");
        damaged(&self.file, 0, problem)
    }
}
