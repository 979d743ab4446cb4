//! The message that holds the elements of float vectors, and so nearly all bytes of an insert.
//!
//! Generated code decodes one element at a time into a list that grows. This copies them at once.

use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{
        DecodeContext, WireType, decode_varint, encode_key, encode_varint, float, skip_field,
    },
};

/// Number of the field `data`.
const DATA: u32 = 1;
/// Elements that are encoded at a time.
const BLOCK: usize = 256;

/// A list of floats.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FloatArray {
    /// The elements.
    pub data: Vec<f32>,
}

impl Message for FloatArray {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if self.data.is_empty() {
            return;
        }
        encode_key(DATA, WireType::LengthDelimited, buf);
        encode_varint(size_of_val(&*self.data) as u64, buf);
        let mut block = [[0; 4]; BLOCK];
        for elements in self.data.chunks(BLOCK) {
            for (bytes, element) in block.iter_mut().zip(elements) {
                *bytes = element.to_le_bytes();
            }
            buf.put_slice(block[..elements.len()].as_flattened());
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != DATA {
            return skip_field(wire_type, tag, buf, ctx);
        }
        if wire_type == WireType::LengthDelimited
            && let Some((elements, bytes)) = packed(buf.chunk())
        {
            self.data
                .extend(elements.iter().map(|e| f32::from_le_bytes(*e)));
            buf.advance(bytes);
            return Ok(());
        }
        float::merge_repeated(wire_type, &mut self.data, buf, ctx)
    }

    fn encoded_len(&self) -> usize {
        float::encoded_len_packed(DATA, &self.data)
    }

    fn clear(&mut self) {
        self.data.clear();
    }
}

/// Returns the elements of the packed list at the start of `bytes`, and its encoded size including
/// the length prefix. `None` if the list is malformed or extends beyond `bytes`.
fn packed(bytes: &[u8]) -> Option<(&[[u8; 4]], usize)> {
    let mut rest = bytes;
    let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
    let (elements, partial) = rest.get(..len)?.as_chunks();
    partial
        .is_empty()
        .then_some((elements, bytes.len() - rest.len() + len))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[derive(Clone, PartialEq, Message)]
    struct Generated {
        #[prost(float, repeated, tag = "1")]
        data: Vec<f32>,
    }

    proptest! {
        #[test]
        fn it_writes_and_reads_like_generated_code(
            data in vec(any::<f32>(), 0..700),
            // Keys of packed, single and unknown fields, and lengths that fit or not.
            more in vec(prop::sample::select(&[0x0a_u8, 0x0d, 0x10, 0, 3, 4, 8, 0xff][..]), 0..12),
            cut in any::<prop::sample::Index>(),
        ) {
            let ours = FloatArray { data: data.clone() };
            let written = Generated { data }.encode_to_vec();
            prop_assert_eq!((ours.encoded_len(), &ours.encode_to_vec()), (written.len(), &written));
            for bytes in [written.clone(), written.repeat(2), [written, more].concat()] {
                let expected = Generated::decode(&*bytes).ok().map(|m| m.encode_to_vec());
                let (first, second) = bytes.split_at(cut.index(bytes.len() + 1));
                for read in [FloatArray::decode(&*bytes), FloatArray::decode(first.chain(second))] {
                    prop_assert_eq!(&read.ok().map(|m| m.encode_to_vec()), &expected);
                }
            }
        }
    }
}
