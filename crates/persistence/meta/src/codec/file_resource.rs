//! File resources.

use holdfast_proto::persisted::catalog as pb;

use super::{InvalidField, Stored, positive};
use crate::FileResource;

impl Stored for FileResource {
    type Wire = pb::FileResource;

    fn to_wire(&self) -> pb::FileResource {
        let Self {
            id,
            name,
            path,
            content,
        } = self.clone();
        pb::FileResource {
            id,
            name,
            path,
            content,
        }
    }

    fn from_wire(wire: pb::FileResource) -> Result<Self, InvalidField> {
        let pb::FileResource {
            id,
            name,
            path,
            content,
        } = wire;
        Ok(Self {
            id: positive("id", id)?,
            name,
            path,
            content,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn the_bytes_never_change() {
        let golden = b"\x08\x07\x12\x01n\x1a\x01p\x22\x02a\n";
        let [name, path, content] = ["n", "p", "a\n"].map(str::to_owned);
        let resource = FileResource {
            id: 7,
            name,
            path,
            content,
        };
        assert_eq!(resource.to_wire().encode_to_vec(), golden);
        let wire = pb::FileResource::decode(&golden[..]).unwrap();
        assert_eq!(FileResource::from_wire(wire), Ok(resource));
    }
}
