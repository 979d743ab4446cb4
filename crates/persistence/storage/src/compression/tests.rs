//! Checks what shrinks, the layout, and hostile bytes.

use super::*;

/// Bytes without a pattern, like ciphertext.
pub(crate) fn noise(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Floats between -0.5 and 0.5 that use all their bits, like those of an embedding.
fn floats(count: usize) -> Vec<u8> {
    let random = noise(count * 4);
    let words = random.as_chunks::<4>().0.iter();
    let floats = words.map(|word| i32::from_le_bytes(*word) as f32 / u32::MAX as f32);
    floats.flat_map(f32::to_le_bytes).collect()
}

#[test]
fn texts_and_floats_survive_at_any_alignment_and_length() {
    let floats = floats(BLOCK_BYTES / 3);
    for extra in 0..4 {
        let text = b"a passage, ".repeat(30_000);
        let plain = [&text[..BLOCK_BYTES + extra], &floats].concat();
        let compressed = compress(&plain).unwrap();
        assert_eq!(decompress(&compressed).unwrap(), plain);
    }
    for bytes in [BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1] {
        let compressed = compress(&floats[..bytes]).unwrap();
        assert_eq!(decompress(&compressed).unwrap(), floats[..bytes]);
    }
}

#[test]
fn floats_shrink_more_than_by_zstd_alone() {
    let plain = floats(50_000);
    let alone = zstd::bulk::compress(&plain, LEVEL).unwrap();
    assert!(compress(&plain).unwrap().len() < alone.len() / 100 * 95);
}

#[test]
fn ciphertext_and_few_bytes_are_left_alone() {
    assert_eq!(compress(&noise(BLOCK_BYTES + 100)), None);
    assert_eq!(compress(&[0; PLAIN_BYTES_MIN - 1]), None);
}

#[test]
fn planes_are_read_as_documented() {
    let mut compressed = vec![9, 0, 0, 0, 4];
    for plane in [b"ae", b"bf", b"cg", b"dh"] {
        // The frame has 11 bytes: magic, header, and one raw block of two bytes.
        compressed.extend(b"\x0b\0\0\0\x28\xb5\x2f\xfd\x20\x02\x11\0\0");
        compressed.extend(plane);
    }
    compressed.push(b'i');
    assert_eq!(decompress(&compressed).unwrap(), b"abcdefghi");
}

#[test]
fn hostile_bytes_are_refused_with_the_reason() {
    let check = |claimed: u32, kind: u8, plain: usize, extra: &[u8], expected: &str| {
        let mut bytes = claimed.to_le_bytes().to_vec();
        bytes.push(kind);
        put_frame(&mut Compressor::default(), &vec![0; plain], &mut bytes);
        bytes.extend(extra);
        let problem = decompress(&bytes).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    };
    check(u32::MAX, WHOLE, 10, b"", "more than the maximum");
    check(10, WHOLE, 1 << 20, b"", "block 0: zstd: ");
    check(11, WHOLE, 10, b"", "a frame has 10 bytes, not 11");
    check(10, WHOLE, 10, b"xy", "2 bytes follow");
    check(10, 2, 10, b"", "its kind is 2");
    check(40, PLANES, 10, b"", "it ends too early");
}

#[test]
fn every_prefix_is_refused() {
    let compressed = compress(&floats(1_000)[1..]).unwrap();
    for end in 0..compressed.len() {
        assert!(decompress(&compressed[..end]).is_err(), "cut at {end}");
    }
}
