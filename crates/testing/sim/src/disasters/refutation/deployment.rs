//! A site with its copies, its clients and its operator.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use holdfast_mock_s3::{Faults, MockS3};
use serde_json::Value;

use super::{
    copies::{Class, CopyKind},
    printed,
};
use crate::{
    Bucket, Context, Done,
    disasters::{PATIENCE, RECOVERY_TIME, elements, objects::Objects},
    model::{Item, Outcome, Table},
    now,
};

/// The name of the backup location in the settings.
pub(super) const LOCATION: &str = "offsite";
/// The name of the backup schedule.
const SCHEDULE: &str = "daily";

/// Objects by their names.
pub(super) type Contents = BTreeMap<String, Option<Bytes>>;

/// The site with index 0, and what has happened to its copies.
pub(super) struct Deployment {
    pub(super) cx: Context,
    copies: BTreeSet<CopyKind>,
    /// The copies that the site can't reach.
    away: BTreeSet<CopyKind>,
    backup_bucket: Bucket,
    /// A collection with files of every class.
    pub(super) flushed: Table,
    /// A collection that no client flushes, so that its rows are only in records.
    unflushed: Table,
    users: Vec<String>,
    /// The restored collections, each with the time at which its rows were first written.
    pub(super) restored: Vec<(Table, Duration)>,
    pub(super) alterations: Vec<Alteration>,
    /// When the operator last had each copy read.
    pub(super) last_read: BTreeMap<CopyKind, Duration>,
    /// What the second bucket had when the server went back to a snapshot.
    pub(super) abandoned_history: Option<Contents>,
}

/// An object whose bytes a mishap has changed.
pub(super) struct Alteration {
    pub(super) copy: CopyKind,
    pub(super) class: Class,
    pub(super) name: String,
    pub(super) bytes: Bytes,
    pub(super) at: Duration,
}

/// An answer of `ctl check`.
pub(super) struct Verdict {
    pub(super) json: Value,
    pub(super) asked: Duration,
}

impl Verdict {
    pub(super) fn is_safe(&self) -> bool {
        self.json["state"] == "safe"
    }
}

impl Deployment {
    /// Starts the sites, and creates the first collections.
    pub(super) async fn start(cx: &Context, copies: &BTreeSet<CopyKind>) -> anyhow::Result<Self> {
        let backup_bucket = Bucket::start(LOCATION, MockS3::new());
        let table = format!("store.backup_locations.{LOCATION}");
        let settings = backup_bucket.settings(&table, &cx.credentials());
        for node in cx.nodes() {
            node.settings.borrow_mut().extend(&settings);
        }
        crate::run::start(cx).await?;
        let flushed = cx.table()?;
        let unflushed = cx.client_at(0)?.create_plain_table().await?;
        let deployment = Self {
            cx: cx.clone(),
            copies: copies.clone(),
            away: BTreeSet::new(),
            backup_bucket,
            flushed,
            unflushed,
            users: Vec::new(),
            restored: Vec::new(),
            alterations: Vec::new(),
            last_read: BTreeMap::new(),
            abandoned_history: None,
        };
        for table in cx.model.tables() {
            let created = async { Ok(()) };
            deployment
                .define(&table.to_string(), Some(1), created)
                .await?;
        }
        Ok(deployment)
    }

    /// Writes the first data, and sets up the backups. Fails unless the verdict then becomes `safe`.
    pub(super) async fn protect(&mut self) -> Done {
        self.cx.client_at(0)?.flush(&self.flushed).await?;
        self.flush_rows_and_deletes().await?;
        self.create_user().await?;
        self.work().await?;
        self.cx.sleep(2000..4000).await;
        if self.has(CopyKind::Backup) {
            self.begin_backups(&[]).await?;
        }
        let is_safe = async || {
            let verdict = self.ask().await?;
            ensure!(verdict.is_safe(), "before any mishap: {}", verdict.json);
            Ok(())
        };
        self.cx.retry(PATIENCE, is_safe).await
    }

    pub(super) fn has(&self, copy: CopyKind) -> bool {
        self.copies.contains(&copy)
    }

    pub(super) fn objects(&self, copy: CopyKind) -> anyhow::Result<Objects> {
        Ok(match copy {
            CopyKind::Backup => Objects::Bucket(self.backup_bucket.mock.clone()),
            CopyKind::SecondBucket => {
                Objects::second(&self.cx.site(0)).context("there is no second bucket")?
            }
            CopyKind::Standby => Objects::first(&self.cx.site(1)),
        })
    }

    pub(super) async fn start_site(&self, index: usize) -> Done {
        let site = self.cx.site(index);
        site.start();
        self.cx.retry(PATIENCE, async || site.ready().await).await
    }
}

/// Copies that are away, and histories that the server has abandoned.
impl Deployment {
    pub(super) fn is_away(&self, copy: CopyKind) -> bool {
        self.away.contains(&copy)
    }

    pub(super) fn send_away(&mut self, copy: CopyKind) {
        self.cx.note(format_args!("{copy} is away"));
        self.away.insert(copy);
        match self.bucket(copy) {
            Some(bucket) => bucket.mock.set_faults(Faults {
                unavailable: true,
                ..Faults::default()
            }),
            None => self.cx.site(1).kill(),
        }
    }

    pub(super) fn bring_back(&mut self, copy: CopyKind) {
        if self.away.remove(&copy) {
            self.cx.note(format_args!("{copy} is back"));
            match self.bucket(copy) {
                Some(bucket) => bucket.mock.set_faults(Faults::default()),
                None => self.cx.site(1).start(),
            }
        }
    }

    /// Returns whether any copy was away.
    pub(super) fn bring_all_back(&mut self) -> bool {
        let away = self.away.clone();
        away.iter().for_each(|copy| self.bring_back(*copy));
        !away.is_empty()
    }

    fn bucket(&self, copy: CopyKind) -> Option<Bucket> {
        match copy {
            CopyKind::Backup => Some(self.backup_bucket.clone()),
            CopyKind::SecondBucket => self.cx.site(0).second_bucket.clone(),
            CopyKind::Standby => None,
        }
    }

    /// All objects of the second bucket but its markers. Empty if there is no second bucket.
    pub(super) fn history_in_second_bucket(&self) -> Contents {
        let mut contents = Contents::new();
        if let Some(objects) = Objects::second(&self.cx.site(0)) {
            for name in objects.list() {
                if CopyKind::SecondBucket.class_of(&objects, &name) != Class::Markers {
                    let bytes = objects.get(&name);
                    contents.insert(name, bytes);
                }
            }
        }
        contents
    }

    /// The second bucket has the only copy of what a server abandons, so it must stay as it is until
    /// an operator says otherwise.
    pub(super) fn check_abandoned_history(&self) -> Result<(), String> {
        let Some(before) = &self.abandoned_history else {
            return Ok(());
        };
        let after = self.history_in_second_bucket();
        let mut names = before.keys().chain(after.keys());
        match names.find(|name| before.get(*name) != after.get(*name)) {
            Some(name) => Err(format!(
                "a server that went back to a snapshot has changed {name} in the second bucket, \
                 which had the only copy of the abandoned history"
            )),
            None => Ok(()),
        }
    }
}

/// What clients do.
impl Deployment {
    /// Changes rows, and perhaps collections and users.
    pub(super) async fn work(&mut self) -> Done {
        let cx = self.cx.clone();
        let keys = [cx.model.serial(), cx.model.serial()];
        // The server may just have started.
        let write = async || cx.client_at(0)?.write_keys(&self.unflushed, &keys).await;
        Box::pin(cx.retry(RECOVERY_TIME, write)).await?;
        for _ in 0..cx.range(1..4) {
            cx.sleep(0..800).await;
            let client = cx.client_at(0)?;
            match cx.range(0..8) {
                0 => client.write(&self.create_table().await?).await?,
                1 => {
                    if let Ok(table) = cx.pick(cx.model.tables().into_iter().skip(2)) {
                        self.drop_table(&table).await?;
                    }
                }
                2 => self.create_user().await?,
                3 => self.drop_user().await?,
                4 => self.flush_rows_and_deletes().await?,
                5 => client.delete_keys(&self.unflushed, &keys[..1]).await?,
                _ => client.write(&cx.table()?).await?,
            }
        }
        Ok(())
    }

    /// Makes a segment that is large enough for an index, and a delete log.
    pub(super) async fn flush_rows_and_deletes(&self) -> Done {
        let client = self.cx.client_at(0)?;
        let keys = Vec::from_iter((0..20).map(|_| self.cx.model.serial()));
        // The highest key is that of a flushed row which still exists.
        let old = self.cx.pick(self.cx.model.keys(&self.flushed).pop())?;
        client.delete_keys(&self.flushed, &[old]).await?;
        client.write_keys(&self.flushed, &keys).await?;
        client.flush(&self.flushed).await
    }

    pub(super) async fn create_table(&self) -> anyhow::Result<Table> {
        // The name is known only afterwards, and no recovery is compared in between.
        let table = self.cx.client_at(0)?.create_plain_table().await?;
        self.define(&table.to_string(), Some(1), async { Ok(()) })
            .await?;
        Ok(table)
    }

    pub(super) async fn drop_table(&self, table: &Table) -> Done {
        let client = self.cx.client_at(0)?;
        self.define(&table.to_string(), None, client.drop_table(table))
            .await
    }

    /// Creates a user, if the server has logins.
    pub(super) async fn create_user(&mut self) -> Done {
        if !self.cx.layout.logins {
            return Ok(());
        }
        let name = self.cx.new_name("user");
        let request = request!(CreateCredentialRequest {
            username: name.clone(),
            password: STANDARD.encode("first-password"),
        });
        let client = self.cx.client_at(0)?;
        let creating = async { Ok(client.change("CreateCredential", request).await?) };
        self.define(&name, Some(1), creating).await?;
        self.users.push(name);
        Ok(())
    }

    async fn drop_user(&mut self) -> Done {
        let Some(name) = self.users.pop() else {
            return Ok(());
        };
        let request = request!(DeleteCredentialRequest {
            username: name.clone()
        });
        let client = self.cx.client_at(0)?;
        let dropping = async { Ok(client.change("DeleteCredential", request).await?) };
        self.define(&name, None, dropping).await
    }

    /// Tells the model of a call that creates a collection or a user, or drops it if `value` is `None`.
    pub(super) async fn define(
        &self,
        name: &str,
        value: Option<i64>,
        call: impl Future<Output = Done>,
    ) -> Done {
        let model = &self.cx.model;
        let write = model.begin(None, [(Item::Named(name.to_owned()), value)]);
        Box::pin(call).await?;
        let verb = if value.is_some() { "exists" } else { "is gone" };
        self.cx.note(format_args!("{name} {verb}"));
        let ended = model.end(write, Outcome::Acknowledged);
        ended.map_err(anyhow::Error::msg)
    }
}

/// What the operator does.
impl Deployment {
    /// Runs a command that must succeed.
    pub(super) async fn must(&self, args: &[&str]) -> Done {
        self.cx.admin(0, args).await?.success()
    }

    pub(super) async fn ask(&self) -> anyhow::Result<Verdict> {
        let asked = now();
        let done = self.cx.admin(0, &["ctl", "check", "--json"]).await?;
        let json = done.report()["verdict"].take();
        ensure!(json.is_object(), "there is no verdict: {}", done.stderr);
        self.cx.note(&json);
        Ok(Verdict { json, asked })
    }

    /// Runs the first remedy that is a command, and gives it time to work. It need not help.
    pub(super) async fn follow_advice(&self, verdict: &Verdict) -> Done {
        let cx = &self.cx;
        let name = cx.new_name("advised");
        let config = cx.site(0).nodes[0].config();
        let values = [("NAME", &*name), ("LOCATION", LOCATION), ("FILE", &config)];
        let mut remedies = elements(&verdict.json["concerns"]).iter();
        let command = remedies.find_map(|it| printed::parse(it["remedy"].as_str()?, &values).ok());
        if let Some(command) = command {
            printed::run(cx, &command, Some(&cx.client_at(0)?.node)).await;
        }
        cx.sleep(2000..6000).await;
        Ok(())
    }

    /// Adds a schedule, or makes a backup by hand. Either has a test restore.
    pub(super) async fn begin_backups(&self, flags: &[&str]) -> Done {
        if self.cx.chance(0.5) {
            return self.back_up_with(flags).await;
        }
        let add = ["backup", "schedule", "add", SCHEDULE, "--to", LOCATION];
        let when = ["--every", "1d", "--test-restore-every", "7d"];
        self.must(&[&add[..], &when, flags].concat()).await?;
        self.cx.sleep(5000..8000).await;
        Ok(())
    }

    pub(super) async fn remove_schedule(&self) -> Done {
        let listed = self.cx.admin(0, &["backup", "schedule", "list"]).await?;
        if listed.stdout.contains(SCHEDULE) {
            self.must(&["backup", "schedule", "remove", SCHEDULE])
                .await?;
        }
        Ok(())
    }

    /// Makes a further backup, if the site has a backup location that it can reach.
    pub(super) async fn back_up(&self) -> Done {
        if self.has(CopyKind::Backup) && !self.is_away(CopyKind::Backup) {
            self.back_up_with(&[]).await?;
        }
        Ok(())
    }

    /// An earlier mishap may make the commands fail, and the operator goes by the verdict alone.
    async fn back_up_with(&self, flags: &[&str]) -> Done {
        let is_first = self.backups().is_empty();
        let path = format!("{LOCATION}/{}", self.cx.new_name("backup"));
        let create = [&["backup", "create", &path], flags].concat();
        self.cx.admin(0, &create).await?;
        if is_first || !flags.is_empty() || self.cx.chance(0.5) {
            let verify = ["backup", "verify", &path, "--restore"];
            self.cx.admin(0, &verify).await?;
        }
        Ok(())
    }

    /// The paths of the backups in the backup location.
    pub(super) fn backups(&self) -> Vec<String> {
        let names = self.backup_bucket.mock.list("");
        let backups = names.iter().filter_map(|it| it.strip_suffix("/backup"));
        backups.map(|name| format!("{LOCATION}/{name}")).collect()
    }
}
