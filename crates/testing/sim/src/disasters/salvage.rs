//! What a failover may lose, and the check that all of it is salvaged or reported.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use anyhow::ensure;
use serde_json::Value;

use super::{PATIENCE, RECOVERY_TIME, elements, moments::Target, restores::load_and_read};
use crate::{
    Context, Done, Invariant,
    model::{Contents, Item, LossId, Table, View},
    now,
    rows::{field_name, partition_of},
};

/// The minimum time from the start of a fault until the witness lets another site take over.
const TAKE_OVER_MIN: Duration = Duration::from_secs(4);

/// A failover that may lose acknowledged changes.
pub(super) struct Fork {
    loss: LossId,
    /// The new primary has all changes from before this time.
    since: Duration,
    /// Until this time only the former primary has taken changes.
    at: Duration,
    /// Writes with higher serial numbers went to the new primary.
    serial: i64,
    /// The collections whose creation may be lost.
    orphans: Vec<Table>,
}

impl Fork {
    /// Tells the model that unreplicated changes may be lost. Must be called before another site
    /// can take over.
    pub(super) fn begin(cx: &Context) -> Self {
        let since = cx.replicated_until();
        cx.note(format_args!("changes since {since:.3?} may be lost"));
        Self {
            loss: cx.model.permit_loss(since),
            since,
            at: now(),
            serial: i64::MAX,
            orphans: Vec::new(),
        }
    }

    /// Ends the period whose changes may be lost. Must be called once the former primary
    /// acknowledges nothing any more.
    pub(super) fn end(mut self, cx: &Context) -> Self {
        cx.model.end_loss(self.loss);
        self.serial = cx.model.serial();
        for table in cx.model.all_tables() {
            let is_new = table
                .published
                .get()
                .is_none_or(|published| published >= self.since);
            if is_new && !table.is_retired.replace(true) && table.published.get().is_some() {
                self.orphans.push(table);
            } else if cx
                .disasters
                .past
                .replaced
                .overlap(&table, self.since, now())
            {
                cx.disasters.past.purged.open(&table, Duration::ZERO);
            }
        }
        self
    }
}

/// Any fault may make the witness replace an asynchronous primary. This permits the loss of changes
/// during each fault, and revokes that if no term has changed afterwards.
pub(super) async fn watch_witness(cx: Context) {
    let is_asynchronous = cx.layout.settings.text("region.synchronous") == "off";
    loop {
        let faults = cx.history.faults();
        let terms = cx.terms();
        cx.sleep(200..300).await;
        if faults == cx.history.faults() && cx.history.is_calm_since(now()) {
            continue;
        }
        cx.disasters.may_have_forked.set(true);
        let fork = is_asynchronous.then(|| Fork {
            at: now() + TAKE_OVER_MIN,
            ..Fork::begin(&cx)
        });
        while !cx
            .history
            .is_calm_since(now().saturating_sub(TAKE_OVER_MIN))
            || cx.check_sites().await.is_err()
        {
            cx.sleep(500..1000).await;
        }
        match fork {
            Some(fork) if terms == cx.terms() => cx.model.revoke_loss(fork.loss),
            Some(fork) => cx.disasters.forks.borrow_mut().push(fork.end(&cx)),
            None => {}
        }
        cx.disasters.may_have_forked.set(false);
    }
}

/// Waits until all sites follow, then applies, checks and discards their salvages.
pub(super) async fn recover(cx: &Context) -> Done {
    let are_roles_final = async || {
        cx.check_sites().await?;
        ensure!(
            !cx.disasters.may_have_forked.get(),
            "the roles of the sites keep changing"
        );
        Ok(())
    };
    Box::pin(cx.retry(PATIENCE, are_roles_final)).await?;
    let forks = cx.disasters.forks.take();
    let began = now();
    let mut expected = Vec::new();
    // After several failovers, the order of a key's changes does not tell which one stays.
    if let [fork] = &forks[..] {
        for table in cx.model.tables().iter().chain(&fork.orphans) {
            let contents = cx.model.without_loss(fork.loss, || {
                cx.model.contents(table, &View::between(began, began))
            });
            expected.push((fork, Target::new(table), contents));
        }
    }
    cx.model.permit_repeats();
    cx.model.begin_salvage();
    let attempts = Cell::new(0);
    let apply = async || {
        attempts.set(attempts.get() + 1);
        // Without `--allow-deleted`, a collection whose log is gone would be reported as a problem,
        // and so not be checked.
        let done = cx
            .admin(
                cx.primary(),
                &["region", "salvage", "apply", "--allow-deleted", "--json"],
            )
            .await?;
        ensure!(done.report().is_array(), "{}", done.stderr);
        Ok(done)
    };
    let done = cx.retry(PATIENCE, apply).await?;
    let report = done.report();
    cx.note(&report);
    let mut reported = BTreeSet::new();
    for line in elements(&report) {
        if line["rows"] != 0 {
            cx.count("rows are salvaged");
        }
        reported.extend(
            line["collection"]
                .as_str()
                .filter(|_| line["problem"] != ""),
        );
    }
    // The collection may have been renamed while the command ran.
    let has_problem = |table: &Table| {
        let names = table.names.borrow();
        names.iter().any(|name| reported.contains(name.as_str()))
    };
    cx.model.end_salvage(|field| {
        let note = format!("no value for field {}\"", field_name(field));
        // The notes of an attempt that broke off are repeated, unless their collection is refused.
        let is_refused = |table: &Table| {
            has_problem(table)
                && !cx
                    .model
                    .is_settled(table, &Item::Field(field), Duration::ZERO)
        };
        done.stdout.contains(&note)
            || (attempts.get() > 1 && cx.model.all_tables().iter().any(is_refused))
    });
    if reported.is_empty() != (done.code == 0) {
        cx.violation(
            Invariant::Failover,
            format_args!("exit code {} does not fit the report {report}", done.code),
        );
    }
    for (fork, target, contents) in expected {
        if !has_problem(&target.table) {
            Box::pin(check(cx, fork, &target, &contents, reported.contains("*"))).await;
        }
    }
    Box::pin(cx.retry(PATIENCE, async || finish(cx, &report).await)).await
}

/// Checks that lost changes of a collection are back, and that newer rows were left alone.
async fn check(
    cx: &Context,
    fork: &Fork,
    target: &Target,
    expected: &Contents,
    lacks_definitions: bool,
) {
    let table = &target.table;
    let began = target.began;
    let read = async || {
        load_and_read(
            &cx.client_at(cx.home_of(&table.database))?,
            &table.database,
            &table.name(),
        )
        .await
    };
    let rows = cx.retry(RECOVERY_TIME, read).await;
    let is_orphan = fork
        .orphans
        .iter()
        .any(|orphan| std::rc::Rc::ptr_eq(orphan, table));
    let has_rows = expected
        .iter()
        .any(|(item, values)| matches!(item, Item::Row(_)) && !values.contains(&None));
    let is_due = is_orphan
        && has_rows
        && !lacks_definitions
        && table.renamed.get().is_none()
        && cx.history.is_only_fault_since(began);
    let Ok(rows) = cx.require_if(is_due, Invariant::Failover, rows) else {
        return;
    };
    if lacks_definitions && cx.disasters.past.replaced.overlap(table, fork.since, now()) {
        return;
    }
    for (item, values) in expected {
        let Item::Row(key) = item else { continue };
        if table
            .released
            .borrow()
            .iter()
            .any(|it| it.contains(&partition_of(*key)))
        {
            continue;
        }
        let is_settled = |time| {
            [item, &Item::Note(*key)]
                .iter()
                .all(|item| cx.model.is_settled(table, item, time))
        };
        let is_newer = values.iter().all(|value| *value > Some(fork.serial));
        // The drop of the row's partition may be among the lost schema changes.
        let may_remain = lacks_definitions && values.contains(&None);
        let found = rows
            .iter()
            .find(|row| row.key == *key)
            .map(|row| row.serial);
        if is_settled(if is_newer { began } else { fork.at })
            && !may_remain
            && !values.contains(&found)
        {
            let text = format!(
                "{table}: after the salvage, row {key} is {found:?} instead of {values:?}, and that was not reported"
            );
            return cx.violation(Invariant::Failover, text);
        }
    }
    cx.count("a salvage is checked");
}

/// Accepts the loss of what the salvage report names as missing.
async fn finish(cx: &Context, report: &Value) -> Done {
    for site in cx.sites() {
        let groups = cx
            .groups_at(site.index)
            .await?
            .into_iter()
            .filter(|group| group.role == "primary");
        for name in groups.flat_map(|group| group.incomplete) {
            if elements(report).iter().all(|line| line["problem"] == "") {
                cx.violation(
                    Invariant::Failover,
                    format_args!("{name} is incomplete after a salvage without problems"),
                );
            }
            for table in cx.model.tables() {
                table
                    .is_retired
                    .set(table.names.borrow().iter().any(|own| name.ends_with(own)));
            }
            cx.admin(site.index, &["region", "accept-loss", &name])
                .await?
                .success()?;
        }
    }
    let listed = cx
        .admin(cx.primary(), &["region", "salvage", "--json"])
        .await?
        .json()?;
    for id in elements(&listed["salvages"])
        .iter()
        .filter_map(|salvage| salvage["id"].as_str())
    {
        cx.admin(cx.primary(), &["region", "salvage", "discard", id])
            .await?
            .success()?;
    }
    Ok(())
}
