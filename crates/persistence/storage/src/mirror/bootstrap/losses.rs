//! What a bootstrap does not recover, in words.

use holdfast_types::Timestamp;

use super::{Completeness, Outcome, Recovered};

/// Something that a bootstrap does not recover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// One sentence about it.
    pub text: String,
    /// Whether the store lacks something that it should have. Otherwise it has only not received the
    /// latest changes.
    pub is_damage: bool,
}

impl Recovered {
    /// Describes each collection or change of definitions that may be incomplete.
    #[must_use]
    pub fn losses(&self, outcome: &Outcome) -> Vec<Loss> {
        let mut losses = Vec::new();
        let mut add = |is_damage: bool, text: String| losses.push(Loss { text, is_damage });
        for (name, completeness) in &outcome.collections {
            if let Some((is_damage, said)) = describe(completeness) {
                add(is_damage, format!("collection {name}: {said}"));
            }
        }
        for problem in outcome.gaps.iter().chain(&outcome.damaged_entries) {
            add(true, problem.clone());
        }
        if let Some(begin) = outcome.shorter_window {
            let begin = if begin == Timestamp::MAX {
                "with this bootstrap".to_owned()
            } else {
                format!("at {}", begin.to_utc())
            };
            // What came before may have expired. Only the window of the new server tells.
            let text =
                format!("the recovery window begins {begin}, because history/ has no earlier base");
            add(false, text);
        }
        if let Some(revision) = self.undone_from {
            let text = format!(
                "changes of databases and collections from revision {revision} on are given up, because an object with an earlier one is \
                 missing in catalog/"
            );
            add(true, text);
        }
        for name in &self.dropped {
            let text = format!(
                "collection {name}: it was dropped after the catalog was copied, and stays dropped"
            );
            add(false, text);
        }
        for id in &self.undefined {
            let text = format!(
                "the collection with the id {id} is missing: it has objects, but was created after the catalog was copied. \
                 Its objects are left as they are"
            );
            add(!self.was_second, text);
        }
        losses
    }
}

/// Says what a collection lacks, and whether that is damage. `None` if it lacks nothing.
fn describe(completeness: &Completeness) -> Option<(bool, String)> {
    match completeness {
        Completeness::Complete => None,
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
            Some((problem.is_some(), said))
        }
        Completeness::Damaged {
            problem,
            has_earlier,
        } => {
            let earlier = if *has_earlier {
                ", go back to its newest whole state with `holdfast bootstrap --assume-dead`"
            } else {
                ""
            };
            let said = format!(
                "can't be opened, because {problem}. Copy what is missing into the object store{earlier}, \
                 restore the collection from a backup, or drop it"
            );
            Some((true, said))
        }
    }
}
