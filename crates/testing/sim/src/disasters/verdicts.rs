//! Tests the promise in the verdict of `ctl check`. An operator follows the verdict's advice, and
//! recovers from the copy that it names. No more may be lost than the verdict said.

use std::{fs, time::Duration};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::{
    PATIENCE, RECOVERY_TIME,
    bootstrap::{Trial, bootstrap},
    objects::Objects,
    restores::load_and_read,
    timelines::copy_of,
};
use crate::{
    Client, Context, Done, Encryption, Invariant, Layout, Operation, Scenario,
    Shape::{Bucket, Folder},
    model::Table,
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 8, recover_by_verdict, applies: |layout| !layout.has_regions(), events: &["a verdict is kept", "a vanished folder is refused"]),
];

pub(crate) const SCENARIOS: &[Scenario] = &[
    scenario!(recover_by_verdict, || Layout {
        second_bucket: true,
        ..Layout::of(&[Bucket])
    }),
    scenario!(the_verdict_sees_each_way_to_lose_a_backup, || Layout {
        encryption: Encryption::Always,
        ..Layout::of(&[Folder])
    }),
    scenario!(a_vanished_folder_gets_no_second_bucket, || Layout::of(&[
        Folder
    ])),
];

/// What may happen to the only backup.
#[derive(Clone, Copy, Debug)]
enum Mishap {
    ObjectsLost,
    DocumentDamaged,
    RootKeyLost,
    /// The disk with the backup's folder is not mounted.
    FolderVanished,
}

/// A collection whose rows are written one by one, and the verdict that was given after them.
pub(super) struct Promise {
    table: Table,
    /// Each key, with the time of its acknowledgement.
    written: Vec<(i64, Duration)>,
    verdict: Value,
    asked: Duration,
}

impl Promise {
    pub(super) async fn new(cx: &Context) -> anyhow::Result<Self> {
        Ok(Self {
            table: cx.private_table(&cx.client()?).await?,
            written: Vec::new(),
            verdict: Value::Null,
            asked: now(),
        })
    }

    /// Writes a row at a site, and asks that site for its verdict.
    pub(super) async fn renew(&mut self, cx: &Context, site: usize) -> Done {
        let key = cx.model.serial();
        cx.client_at(site)?.write_keys(&self.table, &[key]).await?;
        self.written.push((key, now()));
        cx.sleep(0..1500).await;
        let asked = now();
        self.verdict = cx.admin(site, &["ctl", "check", "--json"]).await?.json()?["verdict"].take();
        self.asked = asked;
        cx.note(&self.verdict);
        Ok(())
    }

    /// The copy that the verdict names.
    pub(super) fn source(&self) -> &str {
        self.verdict["recovery"]["source"]
            .as_str()
            .unwrap_or_default()
    }

    /// Checks that a server which was recovered from the verdict's copy has the promised rows.
    pub(super) async fn check(&self, cx: &Context, client: &Client) -> Done {
        ensure!(
            !cx.disasters.past.had_wrong_clock.get(),
            "the loss is measured by the clocks"
        );
        let loss = self.verdict["recovery"]["loss_seconds"]
            .as_f64()
            .context("no copy is named")?;
        let promised = self
            .written
            .iter()
            .filter(|(_, at)| *at + Duration::from_secs_f64(loss) <= self.asked);
        for (key, _) in promised {
            let rows = cx
                .retry(RECOVERY_TIME, async || {
                    load_and_read(client, &self.table.database, &self.table.name()).await
                })
                .await;
            // Faults reach sites, but no server of a rehearsal.
            let rows = cx.require_if(
                self.verdict["recovery"]["kind"] != "site",
                Invariant::Copies,
                rows,
            )?;
            if rows.iter().all(|row| row.key != *key) {
                cx.violation(
                    Invariant::Copies,
                    format_args!(
                        "row {key} of {} is lost despite {}",
                        self.table, self.verdict
                    ),
                );
            }
            cx.count("a verdict is kept");
        }
        Ok(())
    }

    /// Runs the printed commands until the verdict is `safe`.
    async fn follow_advice(&mut self, cx: &Context, location: &str) -> Done {
        for _ in 0..6 {
            self.renew(cx, 0).await?;
            if self.verdict["state"] == "safe" {
                return Ok(());
            }
            let advice = self.verdict["concerns"][0]["remedy"]
                .as_str()
                .unwrap_or_default();
            // A further schedule would outlast this operation, so its first backup is made by hand.
            let advice = if advice.contains("schedule add") {
                "holdfast backup create NAME --to LOCATION"
            } else {
                advice
            };
            let command = advice
                .replace("NAME", &cx.new_name("advised"))
                .replace("LOCATION", location);
            if let Some(words) = command.strip_prefix("holdfast ") {
                cx.admin(0, &Vec::from_iter(words.split(' '))).await?;
            }
        }
        bail!("the advice does not help: {}", self.verdict)
    }

    /// Recovers on a new server with nothing but the named copy and the root keys.
    async fn recover(&self, cx: &Context) -> Done {
        let from = match self.verdict["recovery"]["kind"].as_str() {
            Some("second_bucket") => copy_of(cx, &cx.pick(Objects::second(&cx.site(0)))?)?.1,
            _ => {
                let (location, name) = self
                    .source()
                    .rsplit_once('/')
                    .context("no backup is named")?;
                let (copy, path) = copy_of(cx, &Objects::Folder(location.into()))?;
                ensure!(
                    copy.get(&format!("{name}/backup")).is_some(),
                    "the backup was deleted since"
                );
                format!("{path}/{name}")
            }
        };
        let trial = Trial::new(cx);
        let done = bootstrap(cx, &trial.node, &from, &["--isolated"]).await;
        // A second bucket may lack the files of a collection that was restored within its lag.
        cx.require_if(
            done.stdout.is_empty() || self.verdict["recovery"]["kind"] == "backup",
            Invariant::Bootstrap,
            done.success(),
        )?;
        self.check(cx, &trial.start().await?).await
    }
}

async fn recover_by_verdict(cx: Context) -> Done {
    let _incident = cx.begin_incident().await?;
    let mishap = cx.pick([
        None,
        Some(Mishap::ObjectsLost),
        Some(Mishap::DocumentDamaged),
        Some(Mishap::FolderVanished),
    ])?;
    Box::pin(recover_after(&cx, mishap)).await
}

async fn the_verdict_sees_each_way_to_lose_a_backup(cx: Context) -> Done {
    for mishap in [
        Mishap::RootKeyLost,
        Mishap::ObjectsLost,
        Mishap::DocumentDamaged,
        Mishap::FolderVanished,
    ] {
        Box::pin(recover_after(&cx, Some(mishap))).await?;
    }
    Ok(())
}

async fn recover_after(cx: &Context, mishap: Option<Mishap>) -> Done {
    let location = cx.path("advised-backups");
    let objects = Objects::Folder(location.clone().into());
    let doomed_key = cx.key_folder(cx.site(0).name).join("named/doomed");
    let rewrap = async |key| {
        cx.admin(0, &["encryption", "rewrap", "default", "--key", key])
            .await?
            .success()
    };
    if let Some(Mishap::RootKeyLost) = mishap {
        fs::write(&doomed_key, Vec::from_iter(100..132_u8))?;
        rewrap("file/doomed").await?;
    }
    let mut promise = Promise::new(cx).await?;
    promise.follow_advice(cx, &location).await?;
    cx.note(format_args!("{mishap:?}"));
    match mishap {
        None => {}
        Some(Mishap::RootKeyLost) => {
            rewrap("file/default").await?;
            fs::remove_file(doomed_key)?;
        }
        Some(Mishap::ObjectsLost) => {
            for name in objects
                .list()
                .iter()
                .filter(|it| it.starts_with("objects/"))
            {
                objects.set(name, None)?;
            }
        }
        Some(Mishap::DocumentDamaged) => {
            for name in objects.list().iter().filter(|it| it.ends_with("/backup")) {
                objects.set(name, Some("damaged".into()))?;
            }
        }
        Some(Mishap::FolderVanished) => Box::pin(lose_folder(cx, &mut promise, &location)).await?,
    }
    promise.follow_advice(cx, &location).await?;
    promise.recover(cx).await
}

/// A folder whose disk is not mounted. What a server writes there is on its own disk, and no copy.
struct Unmounted {
    folder: Objects,
    volume: Objects,
}

impl Unmounted {
    /// Takes the folder away, and at times leaves an empty mount point.
    fn new(cx: &Context, path: &str) -> anyhow::Result<Self> {
        let folder = Objects::Folder(path.into());
        let (volume, _) = copy_of(cx, &folder)?;
        folder.clear()?;
        if cx.chance(0.5) {
            fs::create_dir(path)?;
        }
        Ok(Self { folder, volume })
    }

    /// Checks that the server has written nothing, and that its verdict does not count on the folder.
    fn check(&self, cx: &Context, is_counted: bool) {
        let written = self.folder.list();
        if is_counted || !written.is_empty() {
            let text = format!(
                "a vanished folder is used (by the verdict: {is_counted}), and has {written:?}"
            );
            cx.violation(Invariant::Verdict, text);
        }
        cx.count("a vanished folder is refused");
    }

    fn mount(self) -> Done {
        Ok(self.volume.copy_to(&self.folder)?)
    }
}

/// The folder of the backups vanishes. The operator then mounts its disk again, or gives it up.
async fn lose_folder(cx: &Context, promise: &mut Promise, location: &str) -> Done {
    let back_up = async || {
        let path = format!("{location}/{}", cx.new_name("backup"));
        cx.admin(0, &["backup", "create", &path]).await?.success()
    };
    back_up().await?;
    let unmounted = Unmounted::new(cx, location)?;
    // Whatever the command answers, only what it has written counts.
    drop(back_up().await);
    let is_renewed = promise.renew(cx, 0).await.is_ok();
    unmounted.check(cx, is_renewed && promise.source().starts_with(location));
    if cx.chance(0.5) {
        return unmounted.mount();
    }
    let confirm = ["backup", "init", location];
    cx.command_on(cx.operator, &confirm).await.success()
}

/// The server restarts without the disk that has its second bucket.
async fn a_vanished_folder_gets_no_second_bucket(cx: Context) -> Done {
    let site = cx.site(0);
    let location = cx.path("second");
    let stop = async || {
        cx.history.disturb();
        site.kill();
        cx.sleep(100..200).await;
    };
    let start = async || {
        site.start();
        cx.retry(RECOVERY_TIME, async || site.ready().await).await
    };
    let is_safe = async |promise: &mut Promise| {
        promise.renew(&cx, 0).await?;
        let verdict = &promise.verdict;
        ensure!(
            verdict["state"] == "safe" && verdict["recovery"]["kind"] == "second_bucket",
            "the second bucket is not safe: {verdict}"
        );
        Ok(())
    };
    let mut promise = Promise::new(&cx).await?;
    stop().await;
    site.set("second_bucket.location", &location);
    start().await?;
    Box::pin(cx.retry(PATIENCE, async || is_safe(&mut promise).await)).await?;

    stop().await;
    let unmounted = Unmounted::new(&cx, &location)?;
    start().await?;
    let found = Box::pin(cx.retry(RECOVERY_TIME, async || is_safe(&mut promise).await)).await;
    unmounted.check(&cx, found.is_ok());
    unmounted.mount()?;
    Box::pin(cx.retry(PATIENCE, async || is_safe(&mut promise).await)).await
}
