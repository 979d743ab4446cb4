//! Which stored passages the documents of an import stand for. Those of other folders stay.

use std::collections::{BTreeMap, HashMap, HashSet};

use holdfast_types::counted;

use super::Passages;

/// The paths that an import has listed.
#[derive(Clone, Default)]
pub(super) struct Scope {
    /// Documents, and folders with a slash at their end.
    pub(super) paths: HashSet<String>,
    /// Whether files were given that belong to no folder. All such files count as one folder.
    pub(super) has_single_files: bool,
    pub(super) claims: Vec<Claim>,
    /// The names of the remembered folders that are not on this machine.
    pub(super) absent: HashSet<String>,
    /// The paths that a new folder or file would have as a part of a folder above it that is not
    /// remembered, each with its own name.
    pub(super) aliases: HashMap<String, String>,
}

/// A folder in a location that the collection does not know. Stored passages with its name are its
/// own if it was moved or checked out again, and another folder's otherwise. Only their texts tell.
#[derive(Clone)]
pub(super) struct Claim {
    pub(super) name: String,
    pub(super) location: String,
    /// The location that is remembered for the name.
    pub(super) former: Option<String>,
}

impl Scope {
    pub(super) fn contains(&self, path: &str) -> bool {
        prefixes(path).any(|it| self.paths.contains(it))
    }
}

/// The folders above a path, each with a slash at its end, and then the path.
fn prefixes(path: &str) -> impl Iterator<Item = &str> {
    let folders = path.match_indices('/').map(|(end, _)| &path[..=end]);
    folders.chain([path])
}

/// The name of the folder or single file that a path begins with.
fn name_in(path: &str) -> &str {
    path.split_once('/').map_or(path, |(name, _)| name)
}

/// Takes all stored rows, and keeps those that the documents stand for.
pub(crate) struct Survey<'a, Row> {
    passages: &'a Passages,
    is_sync: bool,
    unreadable: HashSet<&'a str>,
    /// The names of the folders that are listed, wholly or in part.
    listed: HashSet<&'a str>,
    own: Vec<Row>,
    /// The rows of the folders that are listed or absent, by their names.
    tallies: BTreeMap<String, Tally<Row>>,
    /// The number of rows of the listed folders that stay as they are.
    kept: u64,
    /// The number of rows of all other folders, and the name of one of these.
    foreign: (u64, Option<String>),
    /// The aliases that stored rows have, by the names that they stand for.
    found_aliases: BTreeMap<&'a str, &'a str>,
}

/// The stored rows of one folder.
struct Tally<Row> {
    rows: u64,
    /// How many have a text that the documents have too.
    shared: u64,
    /// How many of the others would be deleted.
    lost: u64,
    /// The shared rows of an absent folder, which may have been renamed.
    aside: Vec<Row>,
}

/// What the stored rows say about the folders.
#[derive(Default)]
pub(crate) struct Findings {
    /// The number of rows of the listed folders that are not compared.
    pub(crate) kept: u64,
    /// What the user must confirm, because a folder may be taken for another one.
    pub(crate) doubts: Vec<String>,
    /// The remembered folders that are gone, and of which no row stays.
    pub(crate) forgotten: Vec<String>,
    pub(crate) notes: Vec<String>,
}

impl<'a, Row> Survey<'a, Row> {
    pub(crate) fn new(passages: &'a Passages, is_sync: bool) -> Self {
        Self {
            passages,
            is_sync,
            unreadable: passages.unreadable.iter().map(|it| &*it.path).collect(),
            listed: passages.scope.paths.iter().map(|it| name_in(it)).collect(),
            own: Vec::new(),
            tallies: BTreeMap::new(),
            kept: 0,
            foreign: (0, None),
            found_aliases: BTreeMap::new(),
        }
    }

    /// Takes a stored row. It has no `text` if the collection has no field for that.
    pub(crate) fn add(&mut self, path: &str, text: Option<&str>, row: Row) {
        let scope = &self.passages.scope;
        let name = name_in(path);
        let is_single = scope.has_single_files && name == path;
        let is_own = if self.is_sync {
            (is_single || scope.contains(path))
                && !prefixes(path).any(|it| self.unreadable.contains(it))
        } else {
            self.passages.read.contains(path)
        };
        let is_listed = is_own || is_single || self.listed.contains(name);
        self.kept += u64::from(is_listed && !is_own);
        let mut row = Some(row);
        self.own.extend(row.take_if(|_| is_own));
        if !is_listed && !scope.absent.contains(name) {
            if let Some((alias, own)) =
                prefixes(path).find_map(|it| scope.aliases.get_key_value(it))
            {
                self.found_aliases.insert(own, alias);
            }
            self.foreign.0 += 1;
            self.foreign.1.get_or_insert_with(|| name.to_owned());
            return;
        }
        let tally = self.tallies.entry(name.to_owned()).or_insert(Tally {
            rows: 0,
            shared: 0,
            lost: 0,
            aside: Vec::new(),
        });
        let is_shared = text.is_some_and(|it| self.passages.has_text(it));
        tally.rows += 1;
        tally.shared += u64::from(is_shared);
        tally.lost += u64::from(is_own && !is_shared);
        tally.aside.extend(row.filter(|_| is_shared && !is_listed));
    }

    /// The rows that the documents stand for, and what else was found.
    pub(crate) fn finish(mut self) -> (Vec<Row>, Findings) {
        let scope = &self.passages.scope;
        let mut findings = Findings {
            kept: self.kept,
            doubts: scope
                .claims
                .iter()
                .filter_map(|it| self.doubt(it))
                .collect(),
            ..Findings::default()
        };
        let mut repeated = self.found_aliases.iter();
        if let Some((own, alias)) = repeated.find(|(own, _)| !self.tallies.contains_key(**own)) {
            findings.doubts.push(format!(
                "This adds {own} beside {alias}, which may be the same. If it is, import the whole folder {} once, so that the collection remembers it.",
                name_in(alias)
            ));
        }
        let new_folder = scope.claims.iter().find(|it| it.former.is_none());
        for name in &scope.absent {
            let Some(tally) = self.tallies.remove(name) else {
                findings.forgotten.push(name.clone());
                continue;
            };
            if self.listed.contains(&**name) {
                continue;
            }
            match new_folder.filter(|_| self.is_sync && tally.shared == tally.rows) {
                Some(Claim { name: new, .. }) => {
                    self.own.extend(tally.aside);
                    findings.forgotten.push(name.clone());
                    findings.notes.push(format!(
                        "{name} is gone, and the files have all its passages, so it counts as renamed to {new}. Its patterns are forgotten."
                    ));
                }
                None => {
                    self.foreign.0 += tally.rows;
                    self.foreign.1.get_or_insert_with(|| name.clone());
                }
            }
        }
        if let (rows, Some(name)) = self.foreign
            && self.is_sync
        {
            findings.notes.push(format!(
                "Passages of other folders stay: {rows}, such as those of {name:?}."
            ));
        }
        (self.own, findings)
    }

    fn doubt(&self, claim: &Claim) -> Option<String> {
        let Claim { name, location, .. } = claim;
        let tally = self.tallies.get(name)?;
        let origin = match &claim.former {
            _ if 2 * tally.shared >= tally.rows => return None,
            Some(former) => format!(" from {former}"),
            // Passages that are cut in another way have other texts anyway.
            None if tally.lost == 0 || self.passages.is_cut_anew => return None,
            None => String::new(),
        };
        Some(format!(
            "This takes {location} for the folder {name} that the collection has{origin}, although it has only {} of its {}. If it is another folder, give it another name with --as NAME.",
            tally.shared,
            counted(tally.rows, "passage")
        ))
    }
}
