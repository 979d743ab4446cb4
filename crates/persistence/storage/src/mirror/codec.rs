//! The bytes of the mirror's objects: protobuf in an [`envelope`], as `docs/formats/mirror.md`
//! describes them.

use bytes::Bytes;
use holdfast_proto::persisted::mirror as wire;
use prost::Message;

use super::Position;
use crate::envelope;

const MAGIC: [u8; 4] = *b"HFMR";
const FORMAT_VERSION: u32 = 1;

/// The content of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) position: Position,
    /// Whether these are all keys at that revision, and not changes up to it.
    pub(super) is_complete: bool,
    pub(super) keys: Vec<KeyChange>,
}

/// The last change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyChange {
    pub(crate) key: String,
    pub(crate) revision: u64,
    /// `None` if the key was deleted.
    pub(crate) value: Option<Bytes>,
}

pub(super) fn encode(keys: &Keys) -> Bytes {
    let Keys {
        position,
        is_complete,
        keys,
    } = keys;
    let message = wire::Keys {
        timeline: position.timeline,
        revision: position.revision,
        is_complete: *is_complete,
        server: Bytes::new(),
        keys: keys
            .iter()
            .map(|change| wire::Key {
                key: change.key.clone(),
                revision: change.revision,
                value: change.value.clone(),
            })
            .collect(),
    };
    envelope::seal(MAGIC, FORMAT_VERSION, &message.encode_to_vec())
}

/// # Errors
/// A message that says what is wrong.
pub(super) fn decode(bytes: &Bytes) -> Result<Keys, String> {
    let payload = envelope::open(MAGIC, FORMAT_VERSION, bytes)?;
    let wire::Keys {
        timeline,
        revision,
        is_complete,
        keys,
        server: _,
    } = wire::Keys::decode(payload).map_err(|e| e.to_string())?;
    let keys = keys.into_iter().map(|key| {
        let wire::Key {
            key,
            revision,
            value,
        } = key;
        KeyChange {
            key,
            revision,
            value,
        }
    });
    Ok(Keys {
        position: Position { timeline, revision },
        is_complete,
        keys: keys.collect(),
    })
}
