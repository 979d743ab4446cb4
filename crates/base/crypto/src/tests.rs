//! Round trips, damage and golden bytes.

use crate::{
    CHUNK_BYTES, Decryptor, Encryptor, FixedKeys, HEADER_BYTES, STORED_CHUNK_BYTES, encrypted_size,
    plain_size,
};

fn sample(size: usize) -> Vec<u8> {
    (0..=250).cycle().take(size).collect()
}

/// The files were made from the format's page with another library, Python's `cryptography`.
#[test]
fn golden_bytes_are_read() {
    let key = FixedKeys::data_key(1);
    assert_eq!(
        key.decrypt(b"clear", include_bytes!("golden/message.bin")),
        Ok(sample(5))
    );
    assert_eq!(
        key.decrypt_object(include_bytes!("golden/object.bin")),
        Ok(sample(CHUNK_BYTES + 5))
    );
}

#[test]
fn objects_of_any_size_are_read_whole_and_by_ranges() {
    let key = FixedKeys::data_key(1);
    for size in [
        0,
        1,
        CHUNK_BYTES - 1,
        CHUNK_BYTES,
        CHUNK_BYTES + 1,
        3 * CHUNK_BYTES,
    ] {
        let plain = sample(size);
        let (header, stored) = key.encrypt_object(plain.clone());
        let mut encryptor = Encryptor::repeat(&key, header);
        let mut streamed = Vec::new();
        encryptor.update(&plain, &mut streamed);
        encryptor.finish(&mut streamed);
        assert_eq!(streamed, stored);
        assert_eq!(encrypted_size(size as u64), stored.len() as u64);
        assert_eq!(plain_size(stored.len() as u64), Some(size as u64));
        assert_eq!(key.decrypt_object(&stored).unwrap(), plain);

        let decryptor = Decryptor::new(&key, &header, stored.len() as u64).unwrap();
        let (first, range) = decryptor.stored_range(size as u64 / 2..size as u64);
        let mut tail = Vec::new();
        decryptor
            .decrypt(
                first,
                &stored[range.start as usize..range.end as usize],
                &mut tail,
            )
            .unwrap();
        assert_eq!(tail, plain[first as usize * CHUNK_BYTES..]);
    }
}

#[test]
fn every_change_of_a_message_is_noticed() {
    let key = FixedKeys::data_key(1);
    let message = key.encrypt(b"clear", b"row");
    assert_ne!(message, key.encrypt(b"clear", b"row"));
    assert_eq!(key.decrypt(b"clear", &message).unwrap(), b"row");
    assert!(key.decrypt(b"other", &message).is_err());
    for at in 0..message.len() {
        let mut changed = message.clone();
        changed[at] ^= 1;
        assert!(key.decrypt(b"clear", &changed).is_err(), "{at}");
        assert!(key.decrypt(b"clear", &message[..at]).is_err(), "{at}");
    }
}

#[test]
fn chunks_can_be_neither_cut_off_nor_swapped() {
    let key = FixedKeys::data_key(1);
    let (_, mut stored) = key.encrypt_object(sample(3 * CHUNK_BYTES));
    let two_chunks = HEADER_BYTES + 2 * STORED_CHUNK_BYTES;
    assert!(key.decrypt_object(&stored[..two_chunks]).is_err());
    stored[HEADER_BYTES..two_chunks].rotate_left(STORED_CHUNK_BYTES);
    assert!(key.decrypt_object(&stored).is_err());
}

#[test]
fn debug_output_has_no_key() {
    assert!(format!("{:?}", FixedKeys::data_key(1)).ends_with("secret: SecretKey(hidden) }"));
}
