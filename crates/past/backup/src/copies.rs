//! Second copies of the document and the manifests of a backup in the server's own store. No other
//! store has those.
//!
//! **Invariant:** a copy is written after its backup is complete, and deleted before the document.

use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::{Digest, envelope};
use holdfast_types::{Code, Failure};
use object_store::path::Path;

use crate::{
    Location,
    layout::{copy, document},
    location::FoundBackup,
};

const MAGIC: [u8; 4] = *b"HFBC";
const FORMAT_VERSION: u32 = 1;

impl Location {
    /// Writes the copy of a complete backup. A failure is only logged, because the next scrub tries again.
    pub async fn add_copy(&self, name: &str) {
        let writing = async {
            for found in self.find(Some(name)).await? {
                self.write_copy(&found).await?;
            }
            Ok::<_, Failure>(())
        };
        if let Err(error) = Box::pin(writing).await {
            tracing::warn!(backup = name, %error, "the document of a backup has no second copy yet");
        }
    }

    /// Returns the backups that differ from their copies, each with what is wrong. Writes the copies that
    /// are missing or damaged.
    ///
    /// # Errors
    /// The store is unreachable or full.
    pub async fn compare_with_copies(
        &self,
        repairs: bool,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mut damaged = Vec::new();
        for found in self.find(None).await? {
            match self.compare_with_copy(&found.folder, repairs).await? {
                Some(problems) if problems.is_empty() => {}
                Some(problems) => damaged.push((found.name, problems.join("; "))),
                None => match self.write_copy(&found).await {
                    // The backup was deleted meanwhile, or its readers report the damage.
                    Err(failure)
                        if matches!(failure.code, Code::InvalidArgument | Code::Corrupt) => {}
                    written => written?,
                },
            }
        }
        Ok(damaged)
    }

    /// Compares a backup's document and manifests with their second copies. Returns the
    /// differences, or `None` if there is no intact copy.
    pub(crate) async fn compare_with_copy(
        &self,
        folder: &str,
        repairs: bool,
    ) -> Result<Option<Vec<String>>, Failure> {
        let Some(parts) = self.get(&copy(folder)).await?.as_ref().and_then(decode) else {
            return Ok(None);
        };
        let manifests = parts.iter().skip(1).map(|it| self.object(Digest::of(it)));
        let paths: Vec<Path> = [document(folder)].into_iter().chain(manifests).collect();
        let mut problems = Vec::new();
        for (path, bytes) in paths.into_iter().zip(parts) {
            let found = self.get(&path).await?;
            if found.as_ref() == Some(&bytes) || !self.exists(&copy(folder)).await? {
                continue;
            }
            let state = found.map_or("missing", |_| "damaged");
            problems.push(format!("object {path} is {state}"));
            if repairs {
                self.put(&path, bytes).await?;
            }
        }
        Ok(Some(problems))
    }

    async fn write_copy(&self, found: &FoundBackup) -> Result<(), Failure> {
        // Use the stored bytes, because another release may encode the document differently.
        let Some(stored) = self.get(&document(&found.folder)).await? else {
            return Ok(());
        };
        let mut parts = vec![stored];
        let backup = self.read_found(found).await?;
        for (content, _) in Vec::from_iter(backup.manifests()) {
            parts.push(self.read_object(content).await?);
        }
        self.put(&copy(&found.folder), encode(&parts)).await
    }
}

fn encode(parts: &[Bytes]) -> Bytes {
    let mut payload = Vec::new();
    for part in parts {
        payload.put_u64_le(part.len() as u64);
        payload.put_slice(part);
    }
    envelope::seal(MAGIC, FORMAT_VERSION, &payload)
}

fn decode(bytes: &Bytes) -> Option<Vec<Bytes>> {
    let mut rest = envelope::open(MAGIC, FORMAT_VERSION, bytes).ok()?;
    let mut parts = Vec::new();
    while rest.has_remaining() {
        let size = usize::try_from(rest.try_get_u64_le().ok()?).ok();
        parts.push(rest.copy_to_bytes(size.filter(|size| *size <= rest.remaining())?));
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_its_bytes() {
        let parts = vec![Bytes::from("ab"), Bytes::from("c")];
        let golden = envelope::seal(*b"HFBC", 1, b"\x02\0\0\0\0\0\0\0ab\x01\0\0\0\0\0\0\0c");
        assert_eq!(encode(&parts), golden);
        assert_eq!(decode(&golden), Some(parts));
        assert_eq!(
            decode(&envelope::seal(MAGIC, 1, b"\x02\0\0\0\0\0\0\0a")),
            None
        );
    }
}
