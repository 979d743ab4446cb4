//! What the collections contain after a bootstrap.

use anyhow::bail;
use holdfast_storage::mirror::bootstrap::{Completeness, Outcome, Recovered};

/// What is said if the objects may come from a copy.
pub(super) const AS_COPIED: &str = "definitions, users and roles are as this object store has them. If it is a copy, later \
    changes are undone: drop the users and API keys again that were dropped since, and repeat revocations and new passwords\n";

/// One sentence for each collection that may lack something.
pub(crate) fn losses(recovered: &Recovered, outcome: &Outcome) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, completeness) in &outcome.collections {
        let said = match completeness {
            Completeness::Complete => continue,
            Completeness::UpTo {
                moment,
                has_later,
                problem,
            } => {
                let mut said = format!("complete up to {}", moment.to_utc());
                if *has_later {
                    said += "; it may have some of the later writes";
                }
                if let Some(problem) = problem {
                    said += &format!("; a later state is given up, because {problem}");
                }
                said
            }
            Completeness::Damaged {
                problem,
                has_earlier,
            } => {
                let earlier = match has_earlier {
                    true => {
                        ", go back to its newest whole state with `holdfast bootstrap --assume-dead`"
                    }
                    false => "",
                };
                format!(
                    "can't be opened, because {problem}. Copy what is missing into the object store{earlier}, \
                     restore the collection from a backup, or drop it"
                )
            }
        };
        lines.push(format!("collection {name}: {said}"));
    }
    if let Some(revision) = recovered.undone_from {
        lines.push(format!(
            "changes of databases and collections from revision {revision} on are given up, because an object with an earlier one is \
             missing in catalog/"
        ));
    }
    for name in &recovered.dropped {
        lines.push(format!(
            "collection {name}: it was dropped after the definitions were copied, and stays dropped"
        ));
    }
    for id in &recovered.undefined {
        lines.push(format!(
            "the collection with the id {id} is missing: it has objects, but was created after the definitions were copied. \
             Its objects are left as they are"
        ));
    }
    lines
}

/// Returns the report. If a collection can't be opened, it prints the report and fails.
pub(super) fn conclude(report: String, outcome: &Outcome) -> anyhow::Result<String> {
    let all = outcome.collections.iter();
    let damaged = all.filter(|(_, has)| matches!(has, Completeness::Damaged { .. }));
    let damaged: Vec<&str> = damaged.map(|(name, _)| name.as_str()).collect();
    if damaged.is_empty() {
        return Ok(report);
    }
    crate::print(&report)?;
    bail!(
        "these collections can't be opened, all others are served: {}",
        damaged.join(", ")
    );
}
