//! Destroys the site, recovers as its verdict says, and compares the result with the model.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::json;

use super::{
    copies::{Class, CopyKind},
    deployment::{Deployment, Verdict},
    printed,
};
use crate::{
    Client, Context, Done, Invariant, Node, Site,
    disasters::{RECOVERY_TIME, elements, objects::Objects, restores::load_and_read},
    model::{Item, View},
    now,
};

/// The event that says that a recovery from this kind of copy has kept the verdict's promise.
pub(super) fn event(copy: CopyKind) -> String {
    format!("a recovery from {copy}")
}

/// Checks the promise of a verdict that is `safe`.
pub(super) async fn check(deployment: &Deployment, verdict: &Verdict) -> Done {
    let cx = &deployment.cx;
    let promise = &verdict.json["recovery"];
    let copy = match promise["kind"].as_str() {
        Some("backup") => CopyKind::Backup,
        Some("second_bucket") => CopyKind::SecondBucket,
        Some("site") => CopyKind::Standby,
        _ => bail!("a safe verdict names no copy: {}", verdict.json),
    };
    let loss = promise["loss_seconds"].as_f64();
    let loss = Duration::from_secs_f64(loss.context("the verdict states no loss")?);
    let command = promise["command"].as_str().unwrap_or_default();
    let recovery = Recovery {
        deployment,
        cx,
        copy,
        view: View::between(verdict.asked.saturating_sub(loss), now()),
        loses_no_record: promise["loss_records"] == 0,
        promise: format!("the verdict was SAFE with {copy} and a loss of {loss:.3?}"),
    };
    let may_fail = has_unread_alteration(deployment, verdict, copy)?;
    destroy(deployment, copy)?;
    match Box::pin(recovery.run(command, may_fail)).await {
        Ok(()) => cx.count(&event(copy)),
        // What comes back is compared in any case, and must be right.
        Err(error) if may_fail => {
            cx.note(format_args!("{error:#}"));
            cx.count("altered bytes fail a recovery");
        }
        Err(error) => recovery.refute(format_args!("{error:#}")),
    }
    Ok(())
}

/// Whether the copy has bytes that were altered after they were last read, which no check can know.
/// A read counts if the operator has asked for it, or if the verdict claims it.
fn has_unread_alteration(
    deployment: &Deployment,
    verdict: &Verdict,
    copy: CopyKind,
) -> anyhow::Result<bool> {
    let objects = deployment.objects(copy)?;
    let asked_for = deployment.last_read.get(&copy).copied();
    Ok(deployment.alterations.iter().any(|it| {
        it.copy == copy
            && asked_for.max(claimed_read(&deployment.cx, verdict, it.class)) < Some(it.at)
            && objects.get(&it.name).as_ref() == Some(&it.bytes)
    }))
}

/// The earliest time at which the verdict's `verified` may mean that a class of objects was read.
fn claimed_read(cx: &Context, verdict: &Verdict, class: Class) -> Option<Duration> {
    let text = verdict.json["recovery"]["verified"].as_str()?;
    let (what, when) = text.split(';').next()?.rsplit_once(", ")?;
    let word = match class {
        Class::Archive => Some("records"),
        Class::Catalog => Some("catalog"),
        Class::History => Some("history"),
        Class::Manifests => Some("manifests"),
        _ => None,
    };
    if !what.starts_with("all ") && !word.is_some_and(|word| what.contains(word)) {
        return None;
    }
    let age = match when.strip_suffix(" ago") {
        Some(age) => humantime::parse_duration(age).ok()?,
        None if cx.disasters.past.had_wrong_clock.get() => return None,
        None => {
            let time = humantime::parse_rfc3339(when.rsplit(' ').next()?).ok()?;
            time.elapsed().ok()?
        }
    };
    cx.count("a verdict says when it read an altered class");
    // An age is rounded down to seconds, and the read itself takes a while.
    verdict.asked.checked_sub(age + Duration::from_secs(2))
}

/// Destroys the site, and all copies but one.
fn destroy(deployment: &Deployment, survivor: CopyKind) -> Done {
    let cx = &deployment.cx;
    cx.note(format_args!("only {survivor} is left"));
    let lost_sites = if survivor == CopyKind::Standby { 1 } else { 2 };
    for site in cx.sites().iter().take(lost_sites) {
        site.kill();
        Objects::first(site).clear()?;
        for node in &site.nodes {
            Objects::Folder(node.data_dir()).clear()?;
            node.machine.set_clock(0, 0);
        }
        site.etcd.iter().for_each(|etcd| etcd.mock.wipe());
    }
    for copy in [CopyKind::Backup, CopyKind::SecondBucket] {
        if copy != survivor && deployment.has(copy) {
            deployment.objects(copy)?.clear()?;
        }
    }
    Ok(())
}

struct Recovery<'d> {
    deployment: &'d Deployment,
    cx: &'d Context,
    copy: CopyKind,
    /// The states that the verdict allows.
    view: View,
    /// Whether the verdict says that the copy has every record, whatever its age is.
    loses_no_record: bool,
    promise: String,
}

impl Recovery<'_> {
    fn refute(&self, text: impl std::fmt::Display) {
        let text = format_args!("{}, but {text}", self.promise);
        self.cx.violation(Invariant::Verdict, text);
    }

    /// Returns the failures that an operator would see. What is quietly wrong is a violation.
    async fn run(&self, command: &str, may_fail: bool) -> Done {
        let site = self.cx.site(usize::from(self.copy == CopyKind::Standby));
        if self.copy == CopyKind::Standby {
            Box::pin(self.fail_over(&site, command)).await?;
        } else {
            Box::pin(self.rebuild(&site, command)).await?;
        }
        let patience = RECOVERY_TIME / if may_fail { 4 } else { 1 };
        Box::pin(self.compare(&site.nodes[0], patience)).await
    }

    async fn run_printed(&self, text: &str, values: &[(&str, &str)]) -> Done {
        let command = printed::parse(text, values).inspect_err(|error| self.refute(error))?;
        let done = printed::run(self.cx, &command, None).await;
        if done.stderr.contains("Usage:") || done.code < 0 {
            self.refute(format_args!(
                "`{text}` is invalid or hangs: {}",
                done.stderr
            ));
        }
        let complaint = done.stderr.lines().last().unwrap_or_default();
        ensure!(done.code == 0, "`{text}` fails: {complaint}");
        Ok(())
    }

    async fn fail_over(&self, site: &Site, command: &str) -> Done {
        self.run_printed(command, &[]).await?;
        // A file that is gone from the store can still be read while it is mapped or in the cache.
        site.kill();
        self.cx.sleep(100..200).await;
        Objects::Folder(site.nodes[0].data_dir().join("cache")).clear()?;
        site.start();
        Ok(())
    }

    /// Rebuilds the site on its emptied machines and with its settings, as the verdict's page says.
    async fn rebuild(&self, site: &Site, command: &str) -> Done {
        let cx = self.cx;
        // Such a command uses the second bucket as the store.
        if let Some(second) = &site.second_bucket
            && command.contains("--assume-dead")
        {
            for node in &site.nodes {
                let mut settings = node.settings.borrow_mut();
                settings.extend(&second.settings("store.s3", &cx.credentials()));
                settings.remove("second_bucket.location");
            }
        }
        let node = &site.nodes[0];
        let config = node.config();
        if !site.shape.is_cluster() {
            let data_dir = node.data_dir();
            let values = [("FILE", &*config), ("NEW_DIR", &data_dir.to_string_lossy())];
            self.run_printed(command, &values).await?;
            site.start();
        } else if command.contains("NEW_CLUSTER") {
            self.deployment.start_site(site.index).await?;
            let address = node.address().to_string();
            self.run_printed(command, &[("NEW_CLUSTER", &address)])
                .await?;
        } else {
            // The command waits for the log-nodes, which must not meet an empty etcd.
            let starting = async {
                cx.sleep(5000..6000).await;
                site.start();
            };
            let values = [("FILE", &*config)];
            tokio::join!(self.run_printed(command, &values), starting).0?;
        }
        Ok(())
    }

    async fn compare(&self, node: &Rc<Node>, patience: Duration) -> Done {
        let cx = self.cx;
        let list = async |route| {
            let listed = node.rest(route, &json!({})).await?;
            let names = elements(&listed).iter().filter_map(|it| it.as_str());
            anyhow::Ok(Vec::from_iter(names.map(str::to_owned)))
        };
        let collections = cx.retry(2 * RECOVERY_TIME, async || list("collections/list").await);
        let collections = collections.await.context("no server comes up")?;
        let mut found = BTreeSet::from_iter(collections.iter().map(|it| format!("default.{it}")));
        if cx.layout.logins {
            found.extend(list("users/list").await?);
            found.remove("root");
        }
        self.compare_names(&found);

        let client = Client::new(cx, node);
        let mut view = self.view.clone();
        if self.loses_no_record {
            view.from = view.to;
        }
        let mut failure = None;
        for table in cx.model.all_tables() {
            if !found.contains(&table.to_string()) {
                continue;
            }
            let read = async || load_and_read(&client, &table.database, &table.name()).await;
            match Box::pin(cx.retry(patience, read)).await {
                Ok(rows) => {
                    if let Err(text) = cx.model.check_rows(&table, &rows, &view) {
                        self.refute(format_args!("the rows differ: {text}"));
                    }
                }
                Err(error) => failure = Some(anyhow!("{table} can't be read: {error:#}")),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Compares the names of the collections and the users with the model.
    fn compare_names(&self, found: &BTreeSet<String>) {
        let model = &self.cx.model;
        let mut items = model.items(None);
        items.extend(found.iter().cloned().map(Item::Named));
        for item in &items {
            let Item::Named(name) = item else { continue };
            let exists = found.contains(name);
            if let Err(text) = model.check(None, item, exists.then_some(1), &self.view) {
                let what = if exists { "foreign" } else { "missing" };
                self.refute(format_args!("{name} is {what}: {text}"));
            }
        }
        // A restore is recent, but its rows are not. A backup that lacks them loses old writes.
        for (table, written) in &self.deployment.restored {
            if self.copy == CopyKind::Backup
                && *written < self.view.from
                && !table.is_retired.get()
                && !found.contains(&table.to_string())
            {
                self.refute(format_args!(
                    "the restored collection {table} is missing, whose rows are older than that"
                ));
            }
        }
    }
}
