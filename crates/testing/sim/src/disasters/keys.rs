//! Encryption: the commands for keys, faults of the key service, and the search for readable rows.
//!
//! The key service of a site is a folder of key files. A missing file is a revocation, and one that
//! can't be read is an outage.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use anyhow::ensure;
use holdfast_proto::admin::{RootKeys, RotateKeyRequest};

use super::{PATIENCE, elements, objects::Objects};
use crate::{
    Context, Done, Encryption, Invariant, Layout, Operation, Scenario, Settings, Shape, Site,
    World, now, rows,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 60, encrypt_database, applies: |layout| layout.encryption == Encryption::Later, calls: &["Keys/Encrypt"]),
    operation!(Admin, 25, rotate_key, applies: Layout::has_keys, calls: &["Keys/Rotate"]),
    operation!(Admin, 10, rewrap_key, applies: Layout::has_keys, calls: &["Keys/Rewrap"]),
    operation!(Fault, 40, revoke_key, applies: Layout::has_keys),
    operation!(Fault, 15, key_service_outage, applies: Layout::has_keys),
];

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(a_site_takes_over_parked_records, || {
        let mut layout = Layout::of(&[Shape::Folder, Shape::Bucket]);
        layout.encryption = Encryption::Always;
        layout.settings.set("stream_node.unflushed_age_max", "4s");
        layout
    }),
    scenario!(
        a_truncate_that_meets_a_revocation_is_not_called_refused,
        || {
            let mut layout = Layout::of(&[Shape::Separate]);
            layout.encryption = Encryption::Always;
            layout.settings.set("channels", 1);
            layout
        }
    ),
    scenario!(
        a_moment_before_the_encryption_is_restored_encrypted,
        encrypted_later
    ),
    scenario!(
        plain_files_of_an_encrypted_database_enter_no_plain_one,
        encrypted_later
    ),
];

fn encrypted_later() -> Layout {
    Layout {
        encryption: Encryption::Later,
        ..Layout::of(&[Shape::Folder])
    }
}

/// The files of `encryption.key_file`, and of the root key in `encryption.key_dir`.
const KEY_FILES: [&str; 2] = ["server", "named/other"];
const OTHER_KEY: &str = "file/other";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyService {
    Working,
    Revoked,
    Down,
}

impl World {
    /// Makes the key service of a site or of the operator, and returns the settings that name it.
    pub(crate) fn key_settings(&self, owner: &str) -> Settings {
        let mut settings = Settings::default();
        let folder = self.key_folder(owner);
        if !self.layout.has_keys() {
            return settings;
        }
        set_key_service(&folder, KeyService::Working).expect("the operator's disk is healthy");
        settings.set("encryption.key_dir", folder.join("named").to_string_lossy());
        if self.layout.encryption == Encryption::Always {
            settings.set(
                "encryption.key_file",
                folder.join(KEY_FILES[0]).to_string_lossy(),
            );
        }
        settings.set("encryption.check_interval", "1s");
        settings.set("encryption.outage_grace", "5s");
        settings
    }

    pub(super) fn key_folder(&self, owner: &str) -> PathBuf {
        self.path(&format!("keys-{owner}")).into()
    }
}

fn set_key_service(folder: &Path, state: KeyService) -> io::Result<()> {
    fs::create_dir_all(folder.join("named"))?;
    for (number, name) in (1_u8..).zip(KEY_FILES) {
        let path = folder.join(name);
        if path.is_dir() {
            fs::remove_dir(&path)?;
        } else if path.exists() {
            fs::remove_file(&path)?;
        }
        match state {
            KeyService::Working => {
                let mut file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(path)?;
                file.write_all(&Vec::from_iter((0..32).map(|at| at * 7 + number)))?;
            }
            KeyService::Revoked => {}
            KeyService::Down => fs::create_dir(path)?,
        }
    }
    Ok(())
}

async fn with_key_service(
    cx: &Context,
    sites: &[Rc<Site>],
    state: KeyService,
    during: impl Future<Output = Done>,
) -> Done {
    for site in sites {
        cx.note(format_args!("the keys of {} are {state:?}", site.name));
        set_key_service(&cx.key_folder(site.name), state)?;
    }
    let done = during.await;
    for site in sites {
        set_key_service(&cx.key_folder(site.name), KeyService::Working)?;
    }
    done
}

async fn revoke_key(cx: Context) -> Done {
    break_key_service(&cx, KeyService::Revoked).await
}

/// Takes a key service down for a while, sometimes for longer than the grace period.
async fn key_service_outage(cx: Context) -> Done {
    break_key_service(&cx, KeyService::Down).await
}

async fn break_key_service(cx: &Context, state: KeyService) -> Done {
    let sites = if cx.chance(0.5) {
        cx.sites()
    } else {
        vec![cx.pick(cx.sites())?]
    };
    let meanwhile = async {
        cx.sleep(500..6000).await;
        if cx.chance(0.4) {
            cx.run("crash").await?;
        }
        cx.sleep(0..3000).await;
        Ok(())
    };
    with_key_service(cx, &sites, state, meanwhile).await
}

async fn encrypt_database(cx: Context) -> Done {
    let request = RootKeys {
        database: cx.table()?.database.clone(),
        root_keys: vec![OTHER_KEY.to_owned()],
    };
    cx.note(&request.database);
    Ok(cx.client()?.admin("Keys/Encrypt", request).await?)
}

async fn rotate_key(cx: Context) -> Done {
    let database = cx.table()?.database.clone();
    cx.note(&database);
    Ok(cx
        .client()?
        .admin("Keys/Rotate", RotateKeyRequest { database })
        .await?)
}

async fn rewrap_key(cx: Context) -> Done {
    let mut root_keys = vec![OTHER_KEY.to_owned()];
    if cx.layout.encryption == Encryption::Always && cx.chance(0.5) {
        root_keys.push("file/default".to_owned());
    }
    let database = cx.table()?.database.clone();
    cx.note(format_args!("{database} with {root_keys:?}"));
    Ok(cx
        .client()?
        .admin(
            "Keys/Rewrap",
            RootKeys {
                database,
                root_keys,
            },
        )
        .await?)
}

/// Searches the files for readable rows, often enough to see each file before garbage collection
/// deletes it.
pub(super) async fn watch_files(cx: Context) {
    while cx.require(Invariant::Secrecy, check_files(&cx)).is_ok() {
        tokio::time::sleep(Duration::from_secs(12)).await;
    }
}

/// Fails if a disk, a bucket or a backup of an encrypted server has a readable row.
pub(super) fn check_files(cx: &Context) -> Done {
    if cx.layout.encryption != Encryption::Always {
        return Ok(());
    }
    let mut places = vec![(
        "the backups".to_owned(),
        Objects::Folder(cx.path("backups").into()),
    )];
    for node in cx.nodes() {
        places.push((node.name.clone(), Objects::Folder(node.data_dir())));
    }
    for site in cx.sites() {
        for bucket in site.bucket.iter().chain(&site.second_bucket) {
            places.push((bucket.machine.name(), Objects::Bucket(bucket.mock.clone())));
        }
    }
    for (place, objects) in places {
        for name in &objects.list() {
            let bytes = objects.get(name).unwrap_or_default();
            ensure!(
                !rows::has_text(&bytes),
                "{name} of {place} has a readable row"
            );
        }
    }
    Ok(())
}

async fn a_truncate_that_meets_a_revocation_is_not_called_refused(cx: Context) -> Done {
    let site = cx.site(0);
    let client = cx.client()?;
    let table = cx.table()?;
    let owner = cx.pick(site.owners())?;
    let bucket = cx.pick(&site.bucket)?.machine;
    client.write(&table).await?;
    let revocation = async {
        cx.sleep(100..200).await;
        let locked = async {
            cx.sleep(6000..6100).await;
            Ok(())
        };
        with_key_service(&cx, &cx.sites(), KeyService::Revoked, locked).await
    };
    // The owner logs the truncate, and is locked before it has written the manifest.
    let both = async { tokio::join!(client.truncate(&table), revocation) };
    let slow = Duration::from_millis(700);
    let (outcome, revoked) = cx.delay(&[owner.machine], &[bucket], slow, both).await;
    cx.note(format_args!("{outcome:?}"));
    revoked?;
    cx.retry(PATIENCE, async || client.check_table(&table).await)
        .await
}

async fn a_moment_before_the_encryption_is_restored_encrypted(cx: Context) -> Done {
    cx.sleep(3000..3100).await;
    let table = cx.table()?;
    let moment = cx.this_moment();
    cx.sleep(100..200).await;
    cx.run("encrypt_database").await?;
    cx.sleep(1000..1100).await;
    let args = [
        "restore",
        "database",
        "default",
        "--as",
        "copy",
        "--at",
        &moment.text(),
    ];
    cx.admin(0, &args).await?.success()?;
    let status = cx
        .admin(0, &["encryption", "status", "--json"])
        .await?
        .json()?;
    let mut databases = elements(&status["databases"]).iter();
    ensure!(
        databases.any(|it| it["name"] == "copy" && it["state"] != "plain"),
        "the copy is plain: {status}"
    );
    let rows = cx.read_restored("copy", &table.name(), now()).await?;
    cx.check_moment(&table, &moment, rows);
    cx.drop_copy("copy", &table.name()).await
}

/// A dropped branch keeps its plain files in the window.
async fn plain_files_of_an_encrypted_database_enter_no_plain_one(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let db_name = "plain".to_owned();
    let request = request!(CreateDatabaseRequest { db_name });
    client.change("CreateDatabase", request).await?;
    client.flush(&table).await?;
    cx.admin(0, &["branch", &table.name(), "old"])
        .await?
        .success()?;
    cx.sleep(3000..3100).await;
    cx.drop_copy("default", "old").await?;
    cx.run("encrypt_database").await?;
    cx.sleep(1000..1100).await;
    let status = cx
        .admin(0, &["encryption", "status", "--json"])
        .await?
        .json()?;
    let mut usage = elements(&status["databases"])
        .iter()
        .flat_map(|it| elements(&it["usage"]));
    ensure!(
        usage.any(|it| it["data_key"] == "plain"),
        "no file is plain: {status}"
    );
    let done = cx
        .admin(
            0,
            &["restore", "dropped", "default.old", "--as", "plain.old"],
        )
        .await?;
    ensure!(done.stderr.contains("database plain is not"), "{done:?}");
    cx.admin(0, &["restore", "dropped", "default.old"])
        .await?
        .success()?;
    cx.drop_copy("default", "old").await
}

async fn a_site_takes_over_parked_records(cx: Context) -> Done {
    let table = cx.table()?;
    let client = cx.client_at(0)?;
    let began = now();
    let outage = async {
        while now() < began + Duration::from_millis(2500) {
            client.write(&table).await?;
            cx.sleep(500..600).await;
        }
        Ok(())
    };
    with_key_service(&cx, &cx.sites(), KeyService::Down, outage).await?;
    client.flush(&table).await?;
    client.delete_keys(&table, &[1, 2]).await?;
    client.write_keys(&table, &[2, 3]).await?;
    let has_parked = async || {
        let log = cx.pick(client.node.process())?.stderr();
        ensure!(log.contains("parked the records"), "nothing was parked");
        Ok(())
    };
    let revocation = async {
        client.node.machine.lose_power();
        cx.retry(PATIENCE, has_parked).await?;
        ensure!(
            client.check_table(&table).await.is_err(),
            "it is not locked"
        );
        cx.run("switchover").await
    };
    with_key_service(&cx, &cx.sites(), KeyService::Revoked, revocation).await?;
    cx.retry(PATIENCE, async || {
        cx.client_at(1)?.check_table(&table).await
    })
    .await?;
    cx.retry(PATIENCE, async || cx.run("rotate_key").await)
        .await?;
    // Check that the search does find a readable row if there is one.
    let plain = Objects::Folder(client.node.data_dir());
    plain.set("plain", Some(rows::Row::new(1, 2, &[]).text.into()))?;
    ensure!(check_files(&cx).is_err(), "a readable row was not found");
    Ok(plain.set("plain", None)?)
}
