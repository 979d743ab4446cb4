//! The protocol's safety rules. In the simulator's build, each of them can be switched off.
//!
//! With the feature `mutants`, one rule can be broken for the current thread, to test whether the
//! simulation notices. Without it, as in every product build, [`kept`] always returns `true`.

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident = $text:literal),* $(,)?) => {
        /// A rule of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Rule {
            $($(#[$doc])* $name),*
        }

        impl Rule {
            /// All rules.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The rule's name, as the simulators accept it.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text),*
                }
            }
        }
    };
}

rules! {
    /// An acknowledgement needs two durable copies.
    AckCopies = "ack_copies",
    /// The copies of an acknowledgement are in two zones.
    AckSpansZones = "ack_spans_zones",
    /// A node acknowledges an entry only once it is on disk.
    AckAfterSync = "ack_after_sync",
    /// A file's name is durable before its content counts.
    NamesAreDurable = "names_are_durable",
    /// A node's promise is durable before the node answers.
    PromiseIsDurable = "promise_is_durable",
    /// Only the disk that the descriptor names has authority.
    StorageIdGuard = "storage_id_guard",
    /// A recovered segment ends at the longest tail that an authoritative holder reports.
    LongestTail = "longest_tail",
    /// An entry that cannot be read does not count as absent.
    CorruptIsUnknown = "corrupt_is_unknown",
    /// The tail is on enough copies before the end becomes final.
    RepairBeforeFinish = "repair_before_finish",
    /// Nodes are told the end only once it is final.
    FinishAfterCas = "finish_after_cas",
    /// The end becomes final by a compare-and-set.
    FinishByCas = "finish_by_cas",
    /// While the outcome of a roll is unknown, an entry is committed only if it is in both
    /// segments.
    RollCommitsInBoth = "roll_commits_in_both",
    /// Readers see only committed entries.
    ReadersWaitForCommit = "readers_wait_for_commit",
    /// A log is trimmed only where it is not needed any more.
    TrimWhatIsReleased = "trim_what_is_released",
    /// A disk deletes only segments that object storage has, or that are not needed.
    DropWhatIsStored = "drop_what_is_stored",
    /// An upload that may still be recorded is not deleted.
    UploadsAreNotGarbage = "uploads_are_not_garbage",
}

/// Whether a rule is enforced.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
#[must_use]
pub const fn kept(_: Rule) -> bool {
    true
}

#[cfg(feature = "mutants")]
pub use switch::{break_rule, kept};

#[cfg(feature = "mutants")]
mod switch {
    use super::Rule;
    use std::cell::Cell;

    thread_local! {
        static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
    }

    /// Whether a rule is enforced on this thread.
    #[must_use]
    pub fn kept(rule: Rule) -> bool {
        BROKEN.get() != Some(rule)
    }

    /// Breaks a rule on this thread; `None` restores all.
    pub fn break_rule(rule: Option<Rule>) {
        BROKEN.set(rule);
    }
}
