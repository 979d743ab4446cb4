//! Compresses bytes of unknown structure with zstd, for the archive and for transfers between sites.
//! `docs/formats/archive.md` has the layout.
//!
//! The bytes are divided into blocks. A block that shrinks little is also tried as four planes, each
//! with every fourth byte. That separates the exponents of 32-bit floats from their random
//! mantissas, and doubles what zstd saves on embeddings.

use bytes::{Buf, BufMut, TryGetError};
use zstd::bulk::{Compressor, Decompressor};

/// The most bytes that are compressed as one, and so the most that hostile bytes can expand to.
pub const PLAIN_BYTES_MAX: usize = 128 << 20;
/// Fewer bytes are not worth starting the compressor.
const PLAIN_BYTES_MIN: usize = 512;
/// Bytes of each block but the last.
const BLOCK_BYTES: usize = 256 << 10;
/// Level 3 saves 5 % more on rows with texts, and takes twice as long.
const LEVEL: i32 = 1;
/// The first byte of a block that is one frame.
const WHOLE: u8 = 1;
/// The first byte of a block that is one frame for each plane.
const PLANES: u8 = 4;

/// Compresses bytes. Returns `None` if they are too few or too many, or shrink by less than a
/// sixteenth.
#[must_use]
pub fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    if !(PLAIN_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&plain.len()) {
        return None;
    }
    let mut compressor = Compressor::new(LEVEL).expect("zstd has this level");
    let mut out = Vec::new();
    out.put_u32_le(plain.len() as u32);
    for block in plain.chunks(BLOCK_BYTES) {
        out.extend(compress_block(&mut compressor, block));
    }
    (out.len() <= plain.len() - plain.len() / 16).then_some(out)
}

/// The number of bytes that [`decompress`] allocates and returns.
///
/// # Errors
/// A message that says what is wrong.
pub fn plain_bytes(mut compressed: &[u8]) -> Result<usize, String> {
    let bytes = compressed.try_get_u32_le().map_err(cut_short)? as usize;
    if bytes > PLAIN_BYTES_MAX {
        return Err(format!(
            "it would expand to {bytes} bytes, more than the maximum of {PLAIN_BYTES_MAX}"
        ));
    }
    Ok(bytes)
}

/// Returns the bytes that were compressed.
///
/// # Errors
/// A message that says what is wrong.
pub fn decompress(compressed: &[u8]) -> Result<Vec<u8>, String> {
    let mut plain = vec![0; plain_bytes(compressed)?];
    let mut rest = &compressed[size_of::<u32>()..];
    let mut decompressor = Decompressor::default();
    for (index, block) in plain.chunks_mut(BLOCK_BYTES).enumerate() {
        decompress_block(&mut decompressor, &mut rest, block)
            .map_err(|problem| format!("compressed block {index}: {problem}"))?;
    }
    if !rest.is_empty() {
        let extra = rest.len();
        return Err(format!("{extra} bytes follow the last compressed block"));
    }
    Ok(plain)
}

fn compress_block(compressor: &mut Compressor<'_>, block: &[u8]) -> Vec<u8> {
    let mut whole = vec![WHOLE];
    put_frame(compressor, block, &mut whole);
    // Texts shrink by more than a quarter, and planes would only break up their words. Ciphertext
    // does not shrink at all.
    if !(block.len() / 4 * 3..block.len()).contains(&whole.len()) {
        return whole;
    }
    let mut planes = vec![PLANES];
    let mut plane = vec![0; block.len() / 4];
    for offset in 0..4 {
        gather(block, offset, &mut plane);
        put_frame(compressor, &plane, &mut planes);
    }
    planes.put_slice(&block[plane.len() * 4..]);
    std::cmp::min_by_key(whole, planes, Vec::len)
}

fn decompress_block(
    decompressor: &mut Decompressor<'_>,
    rest: &mut &[u8],
    block: &mut [u8],
) -> Result<(), String> {
    match rest.try_get_u8().map_err(cut_short)? {
        WHOLE => get_frame(decompressor, rest, block),
        PLANES => {
            let mut plane = vec![0; block.len() / 4];
            for offset in 0..4 {
                get_frame(decompressor, rest, &mut plane)?;
                scatter(&plane, offset, block);
            }
            rest.try_copy_to_slice(&mut block[plane.len() * 4..])
                .map_err(cut_short)
        }
        kind => Err(format!("its kind is {kind}, not {WHOLE} or {PLANES}")),
    }
}

fn put_frame(compressor: &mut Compressor<'_>, plain: &[u8], out: &mut Vec<u8>) {
    let frame = compressor
        .compress(plain)
        .expect("zstd sizes the buffer for the worst case");
    out.put_u32_le(frame.len() as u32);
    out.put_slice(&frame);
}

/// Fills `plain` from the next frame. With a buffer for the whole frame, zstd allocates no window,
/// whatever the frame asks for.
fn get_frame(
    decompressor: &mut Decompressor<'_>,
    rest: &mut &[u8],
    plain: &mut [u8],
) -> Result<(), String> {
    let length = rest.try_get_u32_le().map_err(cut_short)? as usize;
    let frame = rest.split_off(..length).ok_or("it ends within a frame")?;
    let found = decompressor
        .decompress_to_buffer(frame, plain)
        .map_err(|error| format!("zstd: {error}"))?;
    if found != plain.len() {
        return Err(format!("a frame has {found} bytes, not {}", plain.len()));
    }
    Ok(())
}

/// Copies every fourth byte of `block`, from `offset` on, into `plane`. This loop and that of
/// [`scatter`] use no iterator, which would make unoptimised builds several times slower.
fn gather(block: &[u8], offset: usize, plane: &mut [u8]) {
    let count = plane.len();
    let mut i = 0;
    while i < count {
        plane[i] = block[i * 4 + offset];
        i += 1;
    }
}

/// The inverse of [`gather`].
fn scatter(plane: &[u8], offset: usize, block: &mut [u8]) {
    let count = plane.len();
    let mut i = 0;
    while i < count {
        block[i * 4 + offset] = plane[i];
        i += 1;
    }
}

fn cut_short(_: TryGetError) -> String {
    "it ends too early".to_owned()
}

#[cfg(test)]
pub(crate) mod tests;
