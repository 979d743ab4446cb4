//! Tests the life cycle of a keyring, with root keys in files.

use std::{fs, path::Path, sync::Arc, time::Duration};

use holdfast_crypto::{DataKey, Fingerprint, Keys};
use holdfast_meta::{
    Catalog, MemoryStore,
    keyring::{CIPHER_KEY, Keyring, RootKey, name_here},
};
use holdfast_runtime::{Shutdown, SystemClock};
use holdfast_types::{Code, DatabaseId, Timestamp};

use crate::{
    KeyService, Options,
    root_keys::{
        RootKeyError::{Denied, Outage},
        RootKeys,
    },
    state::KeyringState,
};

/// The fingerprints of the files `a` and `b`, as `sha256sum` gives them.
const OF_A: &str = "3073979a84dca316";
const OF_B: &str = "f795974246fd19de";

struct Server {
    catalog: Arc<Catalog>,
    keys: Keys,
    shop: DatabaseId,
}

fn key_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a"), [1; 32]).unwrap();
    fs::write(dir.path().join("b"), [2; 32]).unwrap();
    dir
}

fn options(dir: &Path) -> Options {
    Options {
        key_dir: dir.to_owned(),
        check_interval: Duration::from_millis(10),
        ..Options::default()
    }
}

fn properties(root_keys: &str) -> Vec<(String, String)> {
    vec![(CIPHER_KEY.to_owned(), root_keys.to_owned())]
}

impl Server {
    async fn start(dir: &Path, root_keys: &str) -> Self {
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
            .await
            .unwrap();
        let keys = Keys::default();
        let clock = Arc::new(SystemClock::new());
        let service = KeyService::attach(&options(dir), &keys, &catalog, clock, &Shutdown::new());
        service.unwrap().follow(&catalog).await;
        let created = catalog.create_database("shop", properties(root_keys), Timestamp(2));
        let shop = created.await.unwrap().id;
        Self {
            catalog,
            keys,
            shop,
        }
    }

    async fn write_key(&self) -> DataKey {
        self.keys.write_key(self.shop).await.unwrap().unwrap()
    }

    fn keyring(&self) -> Keyring {
        Keyring::clone(self.catalog.snapshot().keyrings().of(self.shop).unwrap())
    }

    async fn until_locked(&self, count: usize) {
        drop(self.keys.locked().wait_for(|it| it.len() == count).await);
    }
}

#[tokio::test]
async fn old_messages_survive_rotations_a_revocation_and_a_drop() {
    let dir = key_dir();
    let server = Server::start(dir.path(), "file/a").await;
    let first = server.write_key().await;
    let message = first.encrypt(b"", b"row");
    server.catalog.rotate_data_key("shop").await.unwrap();
    assert_ne!(server.write_key().await.id(), first.id());
    let rewrapped = server
        .catalog
        .alter_database("shop", |_| Ok(properties("file/b")));
    rewrapped.await.unwrap();

    fs::remove_file(dir.path().join("b")).unwrap();
    server.until_locked(1).await;
    assert!(server.keys.cached_key(first.id()).is_none());
    assert_eq!(
        server.keys.decrypt(b"", &message).await.unwrap_err().code,
        Code::Locked
    );
    assert!(server.catalog.drop_database("shop").await.unwrap());

    fs::write(dir.path().join("b"), [2; 32]).unwrap();
    server.until_locked(0).await;
    assert_eq!(server.keys.decrypt(b"", &message).await.unwrap(), b"row");
}

#[tokio::test]
async fn an_offline_key_opens_a_backup_with_later_data_keys() {
    let here = key_dir();
    let there = key_dir();
    let server = Server::start(here.path(), "file/a,file/b").await;
    fs::remove_file(here.path().join("b")).unwrap();
    server.catalog.rotate_data_key("shop").await.unwrap();
    let key = server.write_key().await;
    let message = key.encrypt(b"", b"row");

    fs::remove_file(there.path().join("a")).unwrap();
    let other = Server::start(there.path(), "file/b").await;
    assert_eq!(
        other.keys.decrypt(b"", &message).await.unwrap_err().code,
        Code::Locked
    );
    other
        .keys
        .add_wrapped(&server.keys.wrapped(key.id().keyring).unwrap())
        .unwrap();
    assert_eq!(other.keys.decrypt(b"", &message).await.unwrap(), b"row");
}

#[tokio::test]
async fn a_confirmed_denial_locks_at_once_and_an_outage_after_its_grace() {
    let dir = key_dir();
    let server = Server::start(dir.path(), "file/a,file/b").await;
    let keyring = Arc::clone(
        server
            .catalog
            .snapshot()
            .keyrings()
            .of(server.shop)
            .unwrap(),
    );
    let root_keys = RootKeys::new(&options(dir.path())).unwrap();
    let works = root_keys.open(&keyring, None).await;
    // One key is gone, and the other can't be read. The one that was in use decides.
    fs::remove_file(dir.path().join("a")).unwrap();
    fs::remove_file(dir.path().join("b")).unwrap();
    fs::create_dir(dir.path().join("b")).unwrap();
    let denied = root_keys.open(&keyring, Some("file/a")).await;
    let down = root_keys.open(&keyring, Some("file/b")).await;
    assert!(matches!((&denied, &down), (Err(Denied(_)), Err(Outage(_)))));

    let mut state = KeyringState::default();
    for (second, result, is_locked) in [
        (0, &down, true),
        (1, &works, false),
        (2, &denied, false),
        (3, &works, false),
        (4, &denied, false),
        (5, &denied, true),
        (6, &down, true),
        (7, &works, false),
        (100, &down, false),
        (159, &down, false),
        (160, &down, true),
        (161, &works, false),
    ] {
        let now = Duration::from_secs(second);
        let grace = Duration::from_secs(60);
        state.observe(Arc::clone(&keyring), result.clone(), now, grace);
        assert_eq!(state.is_locked(), is_locked, "at {second}");
    }
}

#[tokio::test]
async fn a_key_is_found_in_any_file_and_a_wrong_one_names_both_fingerprints() {
    let here = key_dir();
    let new = Server::start(here.path(), "file/a").await.keyring();
    let mut old = new.clone();
    old.wrappings[0].fingerprint = None;

    let there = tempfile::tempdir().unwrap();
    fs::write(there.path().join("a"), [2; 32]).unwrap();
    fs::write(there.path().join("README"), "no key").unwrap();
    fs::create_dir(there.path().join("..data")).unwrap();
    let root_keys = RootKeys::new(&options(there.path())).unwrap();
    for (keyring, needed) in [(&new, OF_A), (&old, "has not recorded")] {
        let Err(Denied(said)) = root_keys.open(keyring, None).await else {
            panic!("it is no denial");
        };
        for part in ["wrong key", OF_B, needed, "encryption.key_dir"] {
            assert!(said.contains(part), "{said}");
        }
    }
    assert_eq!(root_keys.fingerprint(old.id, &old.wrappings[0]).await, None);

    fs::write(there.path().join(".from the safe"), [1; 32]).unwrap();
    for keyring in [&new, &old] {
        root_keys.open(keyring, None).await.unwrap();
        let found = root_keys.fingerprint(keyring.id, &keyring.wrappings[0]);
        assert_eq!(found.await.unwrap().to_string(), OF_A);
    }
}

#[test]
fn a_restore_takes_no_other_key_for_its_name_except_the_default_one() {
    let key = |name: &str, fingerprint| RootKey {
        name: name.to_owned(),
        fingerprint: Some(Fingerprint(fingerprint)),
    };
    let files = [
        key("file/default", 1),
        key("file/old", 3),
        key("file/shop", 2),
        key("file/from the safe", 5),
        key("file/.hidden", 6),
    ];
    for (name, fingerprint, expect) in [
        ("file/shop", 2, Some("file/shop")),
        ("file/shop", 3, Some("file/old")),
        ("file/shop", 4, None),
        ("file/absent", 1, Some("file/default")),
        ("file/default", 3, Some("file/default")),
        ("file/absent", 4, Some("file/absent")),
        ("file/absent", 5, Some("file/0000000000000005")),
        ("file/shop", 6, Some("file/0000000000000006")),
    ] {
        let found = name_here(&key(name, fingerprint), &files);
        assert_eq!(found.as_deref(), expect, "{name}");
    }
}
