//! Root keys in files, which are read for each use.
//!
//! A name or a fingerprint chooses the file that wraps. To unwrap, any file will do that has the right key.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
};

use holdfast_crypto::{DataKey, Fingerprint, KEY_BYTES, KeyId, KeyringId, SecretKey};
use holdfast_meta::keyring::{RootKey, Wrapping};
use zeroize::Zeroizing;

use super::{
    FILE,
    RootKeyError::{self, Denied, Outage},
    WHERE_TO_PUT,
};
use crate::{Options, options::if_set, wrapping::decrypt_key};

const ASSOCIATED: &[u8] = b"keyring key";
/// The name of the key in `key_file`.
const DEFAULT: &str = "default";

/// The key files in the settings. Errors omit their paths and the names of other files, because
/// every client of a locked database sees them.
#[derive(Clone)]
pub(super) struct KeyFiles {
    key_file: Option<PathBuf>,
    key_dir: Option<PathBuf>,
}

/// The keys in all files.
#[derive(Default)]
struct Found {
    /// Each key with the name of its file. That of `key_file` comes first.
    keys: Vec<(String, SecretKey)>,
    /// Why a key may have been overlooked.
    outage: Option<RootKeyError>,
}

impl KeyFiles {
    /// `None` if the settings name neither a file nor a folder.
    pub(super) fn new(options: &Options) -> Option<Self> {
        let key_file = if_set(&options.key_file).map(Path::to_owned);
        let key_dir = if_set(&options.key_dir).map(Path::to_owned);
        (key_file.is_some() || key_dir.is_some()).then_some(Self { key_file, key_dir })
    }

    /// Wraps `key` with the file of this name, or else with the one whose fingerprint `name` is. Also
    /// returns the fingerprint of that file's key.
    pub(super) async fn encrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<(Vec<u8>, Fingerprint), RootKeyError> {
        let root = match self.named(name).await {
            Ok(root) => root,
            Err(problem) => {
                let mut keys = self.all().await.keys.into_iter().map(|(_, root)| root);
                let found = keys.find(|root| root.fingerprint().to_string() == name);
                found.ok_or(problem)?
            }
        };
        let ciphertext = for_keyring(&root, keyring).encrypt(ASSOCIATED, key.expose());
        Ok((ciphertext, root.fingerprint()))
    }

    /// Unwraps a key with whichever file has the right root key, and also returns the fingerprint
    /// of that. The file of this name is tried first.
    pub(super) async fn decrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        wrapping: &Wrapping,
    ) -> Result<(SecretKey, Fingerprint), RootKeyError> {
        let with = |root: &SecretKey| {
            let used = root.fingerprint();
            if wrapping.fingerprint.is_some_and(|needed| needed != used) {
                return None;
            }
            let root = for_keyring(root, keyring);
            Some((decrypt_key(&root, ASSOCIATED, &wrapping.ciphertext)?, used))
        };
        let named = self.named(name).await;
        if let Some(opened) = named.as_ref().ok().and_then(with) {
            return Ok(opened);
        }
        let Found { keys, outage } = self.all().await;
        if let Some(opened) = keys.iter().find_map(|(_, root)| with(root)) {
            return Ok(opened);
        }
        // A server without a folder has only one key, which stands in for any name.
        let only = keys.first().filter(|_| self.key_dir.is_none());
        let named = only.map_or(named, |(_, root)| Ok(root.clone()));
        let problem = match (named, outage) {
            (Err(outage @ Outage(_)), _) | (_, Some(outage)) => return Err(outage),
            (Err(Denied(problem)), None) => problem,
            (Ok(root), None) if wrapping.fingerprint == Some(root.fingerprint()) => {
                let problem = "the file has the right key, but the keyring is damaged";
                return Err(Denied(problem.to_owned()));
            }
            (Ok(root), None) => format!(
                "the file has the wrong key, with the fingerprint {}",
                root.fingerprint()
            ),
        };
        Err(match wrapping.fingerprint {
            Some(_) => Denied(problem).needing(wrapping.fingerprint),
            None => Denied(format!(
                "{problem}: put the right key {WHERE_TO_PUT} (an earlier release has not recorded its fingerprint)"
            )),
        })
    }

    /// The names and fingerprints of the keys that can be read.
    pub(super) async fn list(&self) -> Vec<RootKey> {
        let keys = self.all().await.keys.into_iter();
        keys.map(|(name, key)| RootKey {
            name: format!("{FILE}/{name}"),
            fingerprint: Some(key.fingerprint()),
        })
        .collect()
    }

    async fn named(&self, name: &str) -> Result<SecretKey, RootKeyError> {
        let default = self.key_file.clone().filter(|_| name == DEFAULT);
        let path = default.or_else(|| Some(self.key_dir.as_ref()?.join(name)));
        let path = path.ok_or_else(|| Denied("encryption.key_dir is not set".to_owned()))?;
        let reading = tokio::task::spawn_blocking(move || read(&path)).await;
        reading.unwrap_or_else(|stopped| Err(unreadable(&io::Error::other(stopped))))
    }

    async fn all(&self) -> Found {
        let files = self.clone();
        let reading = tokio::task::spawn_blocking(move || files.read_all()).await;
        reading.unwrap_or_else(|stopped| Found {
            keys: Vec::new(),
            outage: Some(unreadable(&io::Error::other(stopped))),
        })
    }

    fn read_all(&self) -> Found {
        let mut found = Found::default();
        let mut files = Vec::from_iter(self.key_file.clone().map(|it| (DEFAULT.to_owned(), it)));
        match self.key_dir.as_deref().map(files_in) {
            Some(Ok(listed)) => files.extend(listed),
            Some(Err(error)) => found.note(unreadable(&error)),
            None => {}
        }
        for (name, path) in files {
            match read(&path) {
                Ok(key) => found.keys.push((name, key)),
                Err(error) => found.note(error),
            }
        }
        found
    }
}

impl Found {
    /// Keeps an outage. What is missing, forbidden or no key is just not among the keys.
    fn note(&mut self, error: RootKeyError) {
        if let Outage(_) = error {
            self.outage = Some(error);
        }
    }
}

/// The files in a folder, sorted by name. Links are followed, and all that is no regular file is
/// left out: a mounted Kubernetes secret has folders, and opening a pipe would block.
fn files_in(folder: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        if path.is_file() {
            files.push((entry.file_name().to_string_lossy().into_owned(), path));
        }
    }
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<SecretKey, RootKeyError> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(4 * KEY_BYTES));
    File::open(path)
        .and_then(|file| file.take(KEY_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| unreadable(&error))?;
    SecretKey::from_bytes(&bytes).ok_or_else(|| {
        Denied(format!(
            "the file does not have exactly {KEY_BYTES} bytes, like one from `head -c {KEY_BYTES} /dev/urandom`"
        ))
    })
}

fn unreadable(error: &io::Error) -> RootKeyError {
    match error.kind() {
        ErrorKind::NotFound => Denied("the file is missing".to_owned()),
        ErrorKind::PermissionDenied => Denied("the server may not read the file".to_owned()),
        _ => Outage(format!("the file can't be read: {error}")),
    }
}

fn for_keyring(root: &SecretKey, keyring: KeyringId) -> DataKey {
    let version = 0;
    DataKey::new(KeyId { keyring, version }, root.clone())
}
