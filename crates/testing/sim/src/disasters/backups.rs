//! Backups in a folder or in the server's own store, and their schedules.

use std::{cell::Cell, rc::Rc, time::Duration};

use anyhow::ensure;
use tokio::time::timeout;

use super::{elements, moments::Target};
use crate::{
    Context, Done, Invariant, Operation,
    model::{Item, Outcome, Table, View},
    now, rows,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 15, create_backup, calls: &["Backups/Start"]),
    operation!(Admin, 10, restore_backup),
    operation!(Admin, 20, restore_namespace_from_backup, applies: |layout| layout.namespaces),
    operation!(Admin, 4, verify_backup),
    operation!(Admin, 4, delete_backup),
    operation!(Admin, 3, schedule_backups, calls: &["Schedules/Add", "Schedules/Remove"]),
];

/// The command that adds the schedule, without its location.
pub(super) const ADD_SCHEDULE: &[&str] = &[
    "backup", "schedule", "add", "often", "--every", "10s", "--keep", "last=1",
];

/// A backup whose command has succeeded.
pub(super) struct Backup {
    name: String,
    /// The site whose own store holds the backup; `None` if it is in the backup folder.
    pub(super) site: Option<usize>,
    pub(super) view: View,
    /// The collections, with the names that they have in the backup.
    pub(super) tables: Vec<(Table, String)>,
    pub(super) may_be_gone: Cell<bool>,
}

impl Backup {
    /// Returns the backup's path, as `restore --from` takes it.
    pub(super) fn path(&self, cx: &Context) -> String {
        match self.site {
            Some(_) => self.name.clone(),
            None => format!("{}/{}", folder(cx), self.name),
        }
    }

    /// Runs `holdfast backup ARGS` for this backup.
    async fn command(&self, cx: &Context, args: &[&str]) -> Done {
        let place: &[&str] = if self.site.is_some() {
            &[]
        } else {
            &["--from", &folder(cx)]
        };
        ensure!(
            self.site.is_none_or(|site| site == cx.primary()),
            "its site is a standby"
        );
        cx.admin(
            cx.primary(),
            &[&["backup"], args, &[&self.name], place].concat(),
        )
        .await?
        .success()
    }

    fn is_at(&self, site: usize) -> bool {
        !self.may_be_gone.get() && self.site.is_none_or(|own| own == site)
    }
}

pub(super) fn folder(cx: &Context) -> String {
    cx.path("backups")
}

impl Context {
    /// Picks a random backup. If there is none yet, creates one and waits a while before returning
    /// it.
    pub(super) async fn backup(&self) -> anyhow::Result<Rc<Backup>> {
        if self.disasters.backups.borrow().is_empty() && !self.disasters.is_settled.get() {
            self.run("create_backup").await?;
            self.sleep(0..5000).await;
        }
        self.pick(
            self.disasters
                .backups
                .borrow()
                .iter()
                .filter(|backup| !backup.may_be_gone.get())
                .cloned(),
        )
    }
}

async fn create_backup(cx: Context) -> Done {
    let name = cx.new_name("backup");
    let site = cx.primary();
    let began = now();
    let folder = folder(&cx);
    let targets: Vec<Target> = cx.model.tables().iter().map(Target::new).collect();
    // Slow enough to meet other steps, but within the time of a command even if restores have copied
    // the rows many times. Later writes count too: a job that is resumed reads the state again.
    let rate = format!("{}kB", 20 + 500 * cx.large_writes);
    let place = &["--to", &folder, "--rate", &rate][..cx.pick([0, 2, 4])?];
    let done = cx
        .admin(
            site,
            &[&["backup", "create", &name, "--json"], place].concat(),
        )
        .await?;
    let report = cx.require_if(
        cx.must_primary_serve_since(began),
        Invariant::Copies,
        done.json(),
    )?;
    let mut tables = Vec::new();
    for Target { table, .. } in targets.into_iter().filter(|target| target.has_name(&cx)) {
        let mut listed = elements(&report["backups"][0]["collections"]).iter();
        if listed.any(|it| it["name"] == table.name() && it["database"] == table.database) {
            tables.push((Rc::clone(&table), table.name()));
        } else if !cx.model.has_loss(table.created, now()) {
            cx.violation(
                Invariant::Copies,
                format_args!("{name} lacks {table}: {report}"),
            );
        }
    }
    let site = place.is_empty().then_some(site);
    let view = View::between(began, now());
    cx.disasters.backups.borrow_mut().push(Rc::new(Backup {
        name,
        site,
        view,
        tables,
        may_be_gone: Cell::new(false),
    }));
    Ok(())
}

async fn restore_backup(cx: Context) -> Done {
    let backup = cx.backup().await?;
    let (table, name) = cx.pick(&backup.tables)?;
    let target = Target::at_primary(table);
    let site = cx.home_of(&table.database);
    ensure!(backup.is_at(site), "another site has it");
    let args = [
        "restore",
        "collection",
        &format!("{}.{name}", table.database),
        "--from",
        &backup.path(&cx),
    ];
    if *name == table.name() && !cx.disasters.is_settled.get() && cx.chance(0.3) {
        let contents = cx.model.contents(table, &backup.view);
        return cx
            .replace(&cx.replaceable(table)?, contents, &args)
            .await
            .map(drop);
    }
    let name = cx.new_name("restored");
    let done = cx
        .admin(site, &[&args[..], &["--as", &name]].concat())
        .await?;
    cx.require_if(
        backup.is_at(site) && cx.must_primary_serve_since(target.began),
        Invariant::Garbage,
        done.success(),
    )?;
    cx.adopt(&target, &backup.view, &name).await.map(drop)
}

async fn restore_namespace_from_backup(cx: Context) -> Done {
    let backup = cx.backup().await?;
    let (table, name) = cx.pick(&backup.tables)?;
    let number = cx.draw_namespace(table);
    let keys = cx.all_keys_in(table, number)?;
    let _alone = timeout(Duration::from_secs(2), cx.clients.write()).await?;
    let target = Target::at_primary(table);
    let site = cx.home_of(&table.database);
    ensure!(backup.is_at(site), "another site has it");
    ensure!(*name == table.name(), "it was renamed");
    // A row that still exists keeps its values of later fields, and the model knows no such mixture.
    ensure!(!cx.model.had_added_fields(table), "it had added fields");
    let has_rows = *cx.model.counts(table, number, &backup.view).start() > 0;
    ensure!(has_rows, "there may have been no rows");

    let mut changes = Vec::new();
    for item in keys
        .iter()
        .flat_map(|key| [Item::Row(*key), Item::Note(*key)])
    {
        let values = cx.model.possible(Some(table), &item, &backup.view);
        changes.extend(values.into_iter().map(|value| (item.clone(), value)));
    }
    let write = cx.model.begin(Some(table), changes);
    let namespace = rows::namespace_name(number).unwrap_or_default();
    let args = [
        "restore",
        "namespace",
        &target.name,
        &namespace,
        "--from",
        &backup.path(&cx),
    ];
    let done = cx.admin(site, &args).await?;
    let is_narrowed = cx.is_narrowed(table, backup.view.from, &done);
    let is_due = backup.is_at(site) && target.is_available(&cx) && !is_narrowed;
    cx.require_if(is_due, Invariant::Copies, done.success())?;
    cx.verify(
        Invariant::Copies,
        cx.model.end(write, Outcome::Acknowledged),
    );
    cx.client()?.check_table(table).await
}

async fn verify_backup(cx: Context) -> Done {
    let backup = cx.backup().await?;
    let began = now();
    let done = backup
        .command(&cx, cx.pick([&["verify"][..], &["verify", "--restore"]])?)
        .await;
    cx.require_if(
        backup.is_at(cx.primary()) && cx.must_primary_serve_since(began),
        Invariant::Garbage,
        done,
    )
}

async fn delete_backup(cx: Context) -> Done {
    let backup = cx.backup().await?;
    backup.may_be_gone.set(true);
    backup.command(&cx, &["delete"]).await
}

/// Adds a backup schedule. Its backups share objects with other backups, and are deleted while
/// those are made and read.
async fn schedule_backups(cx: Context) -> Done {
    if cx.disasters.has_schedule.replace(true) {
        return remove_schedule(&cx).await;
    }

    let place: &[&str] = if cx.chance(0.3) {
        &[]
    } else {
        &["--to", &folder(&cx)]
    };
    cx.admin(cx.primary(), &[ADD_SCHEDULE, place].concat())
        .await?
        .success()
}

pub(super) async fn remove_schedule(cx: &Context) -> Done {
    if cx.disasters.has_schedule.get()
        && cx
            .admin(cx.primary(), &["backup", "schedule", "list"])
            .await?
            .text()?
            .contains("often")
    {
        cx.admin(cx.primary(), &["backup", "schedule", "remove", "often"])
            .await?
            .success()?;
    }
    Ok(())
}
