//! The bytes of the mirror's objects: protobuf in an [`envelope`], as `docs/formats/mirror.md`
//! describes them.

use bytes::Bytes;
use holdfast_meta::{format_level::cluster_id_in, keys::CLUSTER_ID};
use holdfast_proto::persisted::mirror as wire;
use prost::Message;

use super::Position;
use crate::{envelope, timeline::ServerId};

const MAGIC: [u8; 4] = *b"HFMR";
const FORMAT_VERSION: u32 = 1;

/// The content of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) position: Position,
    /// Whether these are all keys at that revision, and not changes up to it.
    pub(super) is_complete: bool,
    /// The server that made the changes. `None` at format level 3, and in a complete copy, which has
    /// the id among its keys.
    pub(super) server: Option<ServerId>,
    pub(super) keys: Vec<KeyChange>,
}

impl Keys {
    /// The server that wrote the object, if the object tells.
    pub(super) fn writer(&self) -> Option<ServerId> {
        self.server.or_else(|| {
            let id = self.keys.iter().find(|it| it.key == CLUSTER_ID)?;
            cluster_id_in(id.value.as_ref()?)
        })
    }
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
        server,
        keys,
    } = keys;
    let message = wire::Keys {
        timeline: position.timeline,
        revision: position.revision,
        is_complete: *is_complete,
        server: server.iter().flatten().copied().collect(),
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
        server,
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
        server: server[..].try_into().ok(),
        keys: keys.collect(),
    })
}
