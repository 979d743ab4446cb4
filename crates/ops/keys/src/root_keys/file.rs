//! Root keys in files, which are read for each use.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use holdfast_crypto::{DataKey, KEY_BYTES, KeyId, KeyringId, SecretKey};
use zeroize::Zeroizing;

use super::{
    Provider,
    RootKeyError::{self, Denied, Outage},
};
use crate::{Options, options::if_set, wrapping::decrypt_key};

const ASSOCIATED: &[u8] = b"keyring key";

pub(super) struct KeyFiles {
    key_file: Option<PathBuf>,
    key_dir: Option<PathBuf>,
}

impl KeyFiles {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            key_file: if_set(&options.key_file).map(Path::to_owned),
            key_dir: if_set(&options.key_dir).map(Path::to_owned),
        }
    }

    fn in_folder(&self, name: &str) -> Option<PathBuf> {
        self.key_dir.as_ref().map(|folder| folder.join(name))
    }

    fn path(&self, name: &str) -> Result<PathBuf, RootKeyError> {
        let default = self.key_file.clone().filter(|_| name == "default");
        let path = default.or_else(|| self.in_folder(name));
        path.ok_or_else(|| Denied("encryption.key_dir is not set".to_owned()))
    }
}

#[async_trait]
impl Provider for KeyFiles {
    async fn encrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Vec<u8>, RootKeyError> {
        Ok(read(self.path(name)?, keyring)
            .await?
            .encrypt(ASSOCIATED, key.expose()))
    }

    async fn decrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        ciphertext: &[u8],
    ) -> Result<SecretKey, RootKeyError> {
        let with = |path: PathBuf| async move {
            let key = decrypt_key(&read(path, keyring).await?, ASSOCIATED, ciphertext);
            key.ok_or_else(|| Denied("the file has the wrong key".to_owned()))
        };
        // Try a second file too: `key_file` may be a recovery key of any name, and the folder may
        // keep its predecessor.
        let other = match name {
            "default" => self.in_folder(name),
            _ => self.key_file.clone(),
        };
        match (self.path(name), other) {
            (own, None) => with(own?).await,
            (Err(_), Some(other)) => with(other).await,
            (Ok(own), Some(other)) => match with(own).await {
                Ok(key) => Ok(key),
                Err(error) => with(other).await.map_err(|_| error),
            },
        }
    }
}

/// Reads a root key file for a keyring. Errors omit the path, because every client of a locked
/// database sees them.
async fn read(path: PathBuf, keyring: KeyringId) -> Result<DataKey, RootKeyError> {
    let reading = tokio::task::spawn_blocking(move || {
        let mut bytes = Zeroizing::new(Vec::with_capacity(4 * KEY_BYTES));
        File::open(path)?
            .take(KEY_BYTES as u64 + 1)
            .read_to_end(&mut bytes)?;
        io::Result::Ok(SecretKey::from_bytes(&bytes))
    });
    match reading
        .await
        .unwrap_or_else(|stopped| Err(io::Error::other(stopped)))
    {
        Ok(Some(key)) => Ok(DataKey::new(
            KeyId {
                keyring,
                version: 0,
            },
            key,
        )),
        Ok(None) => Err(Denied(format!(
            "the file does not have exactly {KEY_BYTES} bytes, like one from `head -c {KEY_BYTES} /dev/urandom`"
        ))),
        Err(error) => Err(match error.kind() {
            ErrorKind::NotFound => Denied("the file is missing".to_owned()),
            ErrorKind::PermissionDenied => Denied("the server may not read the file".to_owned()),
            _ => Outage(format!("the file can't be read: {error}")),
        }),
    }
}
