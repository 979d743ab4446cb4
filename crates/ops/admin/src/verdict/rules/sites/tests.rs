//! Tests what the plans of other sites mean for the verdict, and the commands that it prints.

use holdfast_node_api::coordinator::CopiesReport;
use holdfast_region::{LastRecord, Partner, SiteCollection};
use holdfast_settings::{Config, Kind};

use super::*;
use crate::{
    check::tests::site,
    verdict::{
        Safety::Safe,
        Verdict,
        rules::{Facts, judge},
    },
};

fn facts(config: &Config, site: SiteStatus) -> Facts<'_> {
    Facts {
        config,
        copies: CopiesReport::default(),
        schedules: Vec::new(),
        site,
        unapplied_salvages: Vec::new(),
        unasked_for_salvages: Vec::new(),
        is_encrypted: false,
    }
}

/// The verdict of the asynchronous primary `east`, after a change to it and to its standby site.
fn judged(change: impl FnOnce(&mut SiteStatus, &mut SiteStatus)) -> Verdict {
    let mut east = site("east", Role::Primary);
    let mut west = site("west", Role::Standby);
    west.address = "http://west:1".to_owned();
    change(&mut east, &mut west);
    east.others.push(west);
    judge(&facts(&Config::default(), east))
}

fn plan(site: &mut SiteStatus) -> &mut GroupPlan {
    site.groups[0].plan.as_mut().unwrap()
}

fn add_group(site: &mut SiteStatus, name: &str, role: Role) {
    let mut group = site.groups[0].clone();
    group.group = name.to_owned();
    group.role = role;
    site.groups.push(group);
}

fn command(verdict: Verdict) -> String {
    verdict.recovery.unwrap().command
}

#[test]
fn a_site_that_cannot_give_a_collection_is_no_copy() {
    assert_eq!(judged(|_, _| {}).state, Safe);
    let verdict = judged(|_, west| plan(west).missing.push("collection a.b: x".to_owned()));
    assert_eq!((verdict.state, &*verdict.loss), (Unsafe, "everything"));
    assert!(verdict.concerns[0].problem.contains("collection a.b"));
}

#[test]
fn damage_of_the_past_is_named_but_the_site_counts() {
    let verdict = judged(|_, west| plan(west).other_damage = Some("x".to_owned()));
    assert_eq!(verdict.state, Unsafe);
    assert!(verdict.recovery.is_some());
}

#[test]
fn a_site_without_a_whole_plan_is_not_known_to_be_safe() {
    assert_eq!(judged(|_, west| west.groups[0].plan = None).state, Unknown);
    let verdict = judged(|_, west| plan(west).unchecked.push("the files".to_owned()));
    assert_eq!(verdict.state, Unknown);
}

#[test]
fn the_loss_is_counted_in_records_while_the_site_follows() {
    let behind = |east: &mut SiteStatus, west: &mut SiteStatus| {
        let last = |lsn| vec![LastRecord { channel: 0, lsn }];
        plan(east).last_records = last(12);
        plan(west).last_records = last(9);
        let name = "a.new".to_owned();
        plan(east).collections.push(SiteCollection { id: 1, name });
    };
    let findings = judged(behind).recovery.unwrap().findings;
    assert_eq!(findings.loss_records, Some(3));
    assert_eq!(findings.lacks, ["the collection a.new"]);

    let verdict = judged(|east, west| {
        behind(east, west);
        west.groups[0].problem = "it has records that the primary lacks".to_owned();
    });
    assert_eq!(verdict.recovery.unwrap().findings.loss_records, None);
}

#[test]
fn a_lag_that_is_not_known_is_not_taken_for_a_short_one() {
    let verdict = judged(|_, west| west.groups[0].is_lag_unknown = true);
    assert_eq!(verdict.state, Unknown);
    assert_eq!(verdict.loss, "an unknown amount");
}

#[test]
fn the_failover_fits_the_groups_and_the_release_of_the_site() {
    let failover = "holdfast region failover --assume-dead";
    let server = "--server http://west:1";
    let both = |east: &mut SiteStatus, west: &mut SiteStatus| {
        add_group(east, "eu", Role::Primary);
        add_group(west, "eu", Role::Standby);
    };
    assert_eq!(command(judged(both)), format!("{failover} {server}"));
    let home = judged(|east, west| {
        both(east, west);
        east.groups[0].role = Role::Standby;
        west.groups[0].role = Role::Primary;
    });
    assert_eq!(command(home), format!("{failover} --group eu {server}"));
    let earlier = judged(|east, west| {
        west.groups[0].plan = None;
        both(east, west);
    });
    assert_eq!(
        command(earlier),
        format!("{failover} --group default {server} && {failover} --group eu {server}")
    );
}

#[test]
fn a_failover_to_a_site_that_the_primary_did_not_wait_for_is_forced() {
    let is_forced = |partner: &str, heard: Option<&str>| {
        let verdict = judged(|east, west| {
            let protection = &mut east.groups[0].protection;
            protection.synchronous = serde_json::from_str(r#""wait""#).unwrap();
            protection.partner = partner.to_owned();
            west.groups[0].protection.last_partner = Some(Partner {
                term: 1,
                generation: 1,
                site: heard.map(str::to_owned),
            });
        });
        command(verdict).contains("--force")
    };
    assert!(is_forced("north", Some("north")));
    assert!(!is_forced("west", Some("west")));
    // The site has not yet heard that the primary waits for it.
    assert!(is_forced("west", None));
    assert!(is_forced("west", Some("north")));
}

#[test]
fn a_standby_site_is_removed_at_the_primary() {
    let verdict = judged(|east, west| {
        east.site = "-x".to_owned();
        east.groups[0].role = Role::Standby;
        west.groups[0].role = Role::Primary;
    });
    assert_eq!(
        command(verdict),
        "holdfast region remove --server http://west:1 -- -x"
    );
    let verdict = judged(|east, _| east.groups[0].role = Role::Standby);
    assert!(verdict.recovery.is_none());
}

#[test]
fn the_command_for_a_copy_rebuilds_the_same_kind_of_deployment() {
    let printed = |config: &Config, kind| {
        let mut assessment = Assessment {
            facts: &facts(config, SiteStatus::default()),
            recoveries: Vec::new(),
            last_resort: None,
            concerns: Vec::new(),
        };
        assessment.bootstrap_from(kind, "/copy".to_owned(), 1);
        assessment.recoveries.remove(0).command
    };
    let mut config = Config::default();
    config.store.path = "/objects".into();
    assert_eq!(
        printed(&config, CopyKind::SecondBucket),
        "holdfast bootstrap --from /copy --data-dir NEW_DIR --config FILE --assume-dead"
    );
    config.kind = Kind::Node;
    assert_eq!(
        printed(&config, CopyKind::SecondBucket),
        "holdfast bootstrap --from /copy --config FILE --assume-dead"
    );
    assert_eq!(
        printed(&config, CopyKind::Backup),
        "holdfast restore cluster --from /copy --server NEW_CLUSTER"
    );
}

#[test]
fn the_conditions_of_a_recovery_are_whole_clauses() {
    let assumed = |config: &Config, kind, is_encrypted| {
        let mut facts = facts(config, SiteStatus::default());
        facts.is_encrypted = is_encrypted;
        let mut assessment = Assessment {
            facts: &facts,
            recoveries: Vec::new(),
            last_resort: None,
            concerns: Vec::new(),
        };
        assessment.bootstrap_from(kind, "/copy".to_owned(), 1);
        assessment.recoveries.remove(0).assumes
    };
    let mut config = Config::default();
    assert_eq!(
        assumed(&config, CopyKind::Backup, false),
        "/copy outlives this site"
    );
    config.store.path = "/objects".into();
    assert_eq!(
        assumed(&config, CopyKind::Backup, true),
        "/copy and the root keys outlive this site, and FILE names an empty [store]"
    );
    config.kind = Kind::Node;
    assert_eq!(
        assumed(&config, CopyKind::SecondBucket, false),
        "/copy outlives this site; FILE and the settings of all nodes name this copy as [store]; \
         those settings have another [second_bucket] and an empty etcd; \
         and you start the nodes on empty disks when the command waits for them"
    );
}
