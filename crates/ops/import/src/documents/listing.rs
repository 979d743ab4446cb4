//! Finds the documents among files and folders, and gives each the path that its passages store.
//!
//! A path begins with the name of the innermost remembered folder that has the document. So it does
//! not depend on whether the command was given that folder, one above it, or the file itself.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use holdfast_documents::{Format, Reading};
use holdfast_types::shell::option;

use super::{
    folders::{Folder, Folders, location_of, resolve},
    scope::{Claim, Scope},
    selection::{Patterns, Reason, Selection},
};
use crate::Unreadable;

/// A file that is split into passages.
pub(crate) struct Document {
    pub(super) file: PathBuf,
    pub(super) format: Format,
}

/// What decides about a listing, besides its paths.
#[derive(Clone, Copy)]
pub(crate) struct Choices<'a> {
    /// The name of the only folder, if it is not its own.
    pub(crate) name: Option<&'a str>,
    /// What takes the place of the remembered patterns.
    pub(crate) patterns: &'a Patterns,
    pub(crate) reading: Reading,
    /// Whether the collection is replaced, so that no other folder stays in it.
    pub(crate) replaces: bool,
}

/// What some files and folders contain.
#[derive(Default)]
pub(crate) struct Listing {
    /// The documents by their paths.
    pub(crate) documents: BTreeMap<String, Document>,
    /// The files of other formats.
    pub(crate) others: Vec<String>,
    /// The documents that only a later reading has.
    too_new: Vec<String>,
    /// The symbolic links that are not followed.
    links: Vec<String>,
    /// The files and folders that `.gitignore` files name.
    ignored: Vec<String>,
    /// The files and folders that the user's patterns leave out.
    unwanted: Vec<String>,
    /// The folders that can't be listed, and the documents that are no regular files.
    pub(super) unreadable: Vec<Unreadable>,
    /// What the collection is to remember.
    pub(super) folders: Folders,
    pub(super) scope: Scope,
}

/// A listing that is being made.
struct Lister<'a> {
    listing: Listing,
    choices: Choices<'a>,
    /// The position of each folder that exists on this machine, by its resolved path.
    present: HashMap<PathBuf, usize>,
    /// The positions of the folders whose documents are listed, all or some.
    used: HashSet<usize>,
}

/// A path of the command.
struct Given<'a> {
    typed: &'a Path,
    location: PathBuf,
    resolved: PathBuf,
}

/// A walk through one folder.
struct Walk {
    root: PathBuf,
    selection: Selection,
}

impl Listing {
    /// Lists these files, and what these folders contain, for a collection that remembers `folders`.
    pub(crate) fn of(
        paths: &[PathBuf],
        folders: Folders,
        choices: Choices<'_>,
    ) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for typed in paths {
            let unreadable = || format!("cannot read {}", typed.display());
            all.push(Given {
                typed,
                resolved: resolve(typed).with_context(unreadable)?,
                location: location_of(typed).with_context(unreadable)?,
            });
        }
        check_choices(&all, choices)?;
        // A folder comes before what it contains.
        all.sort_by_key(|it| it.resolved.components().count());
        let present = folders.all.iter().enumerate();
        let present =
            present.filter_map(|(at, it)| Some((resolve(it.location.as_ref()).ok()?, at)));
        let mut lister = Lister {
            present: present.collect(),
            listing: Self {
                folders,
                ..Self::default()
            },
            choices,
            used: HashSet::new(),
        };
        for given in &all {
            lister.add_given(given)?;
        }
        Ok(lister.finish(&all))
    }

    /// Whether there is no document, not even one that can't be read.
    pub(crate) fn is_empty(&self) -> bool {
        self.documents.is_empty() && self.unreadable.is_empty()
    }

    /// Notes on what is left out by a choice that the user can change.
    pub(crate) fn notes_on_choices(&self) -> impl Iterator<Item = String> {
        let ignored = note("Paths that .gitignore names", &self.ignored);
        let too_new = note("Documents that need a later --reading", &self.too_new);
        [
            ignored.map(|it| it + " --no-gitignore imports them."),
            note("Paths that the folder's patterns refuse", &self.unwanted),
            too_new,
        ]
        .into_iter()
        .flatten()
    }

    /// Notes on all that is left out.
    pub(crate) fn notes(&self) -> Vec<String> {
        let others = note("Files of other formats", &self.others);
        let links = note("Links to folders, or out of the folder,", &self.links);
        let fixed = others.into_iter().chain(links);
        fixed.chain(self.notes_on_choices()).collect()
    }
}

fn note(what: &str, paths: &[String]) -> Option<String> {
    let first = paths.first()?;
    let count = paths.len();
    Some(format!("{what} are left out: {count}, such as {first}."))
}

fn check_choices(all: &[Given<'_>], choices: Choices<'_>) -> anyhow::Result<()> {
    ensure!(
        choices.patterns.is_empty() || all.iter().any(|it| it.resolved.is_dir()),
        "--include-path, --exclude-path and --no-gitignore are for folders, and there are none: leave them out"
    );
    if let Some(name) = choices.name {
        ensure!(
            matches!(all, [only] if only.resolved.is_dir()),
            "--as names one folder: give it alone"
        );
        ensure!(
            !name.is_empty() && !name.contains('/'),
            "--as: it takes a name without a slash"
        );
    }
    Ok(())
}

impl Lister<'_> {
    fn add_given(&mut self, given: &Given<'_>) -> anyhow::Result<()> {
        let typed = given.typed.display();
        ensure!(
            given.resolved.is_dir() || Format::of(given.typed).is_some(),
            "{typed} is no document: its name must end with {}",
            Format::ENDINGS
        );
        let at = match self.present.get(&given.resolved).copied() {
            Some(at) => at,
            None if self.add_part_of_folder(given)? => return Ok(()),
            None => self.remember(given)?,
        };
        let folder = &mut self.listing.folders.all[at];
        ensure!(
            self.choices.name.is_none_or(|it| it == folder.name),
            "--as: the collection has {typed} as {}: leave the flag out, or add --replace --fresh",
            folder.name
        );
        if given.resolved.is_dir() {
            folder.patterns.update(self.choices.patterns);
        } else {
            self.listing.scope.has_single_files = true;
        }
        self.add_folder(at, &given.resolved)
            .with_context(|| format!("cannot read {typed}"))
    }

    /// Lists a path as a part of the innermost folder that has it. Returns false if there is none, or if
    /// a walk through that folder leaves the path out.
    fn add_part_of_folder(&mut self, given: &Given<'_>) -> anyhow::Result<bool> {
        let mut above = given.resolved.ancestors().skip(1);
        let Some((root, &at)) = above.find_map(|it| Some((it, self.present.get(it)?))) else {
            return Ok(false);
        };
        let mut walk = self.begin_walk(at, root)?;
        let name = self.listing.folders.all[at].name.clone();
        let mut path = name.clone();
        let mut entry = root.to_owned();
        for step in given.resolved.strip_prefix(root)? {
            walk.selection.enter(&entry)?;
            entry.push(step);
            path = format!("{path}/{}", step.to_string_lossy());
            if walk.selection.refuses(&entry, entry.is_dir()).is_some() {
                return Ok(false);
            }
        }
        let is_dir = entry.is_dir();
        if !is_dir && (!walk.follows(&entry) || self.is_too_new(&entry)) {
            return Ok(false);
        }
        let prefix = if is_dir {
            format!("{path}/")
        } else {
            path.clone()
        };
        if self.listing.scope.contains(&prefix) {
            return Ok(true);
        }
        ensure!(
            self.choices.name.is_none() && (!is_dir || self.choices.patterns.is_empty()),
            "{} is a part of the collection's folder {name}, and has its name and its patterns: give these flags with {}",
            given.typed.display(),
            root.display()
        );
        self.used.insert(at);
        self.listing.scope.paths.insert(prefix);
        if is_dir {
            self.walk(&mut walk, &entry, &path)
                .with_context(|| format!("cannot read {}", given.typed.display()))?;
        } else {
            self.add_file(&entry, path);
        }
        Ok(true)
    }

    /// Remembers a location that the collection does not know, and returns the position of its folder.
    fn remember(&mut self, given: &Given<'_>) -> anyhow::Result<usize> {
        let own_name = given.typed.file_name().or(given.resolved.file_name());
        let own_name = own_name.unwrap_or_default().to_string_lossy();
        let name = self.choices.name.unwrap_or(&own_name).to_owned();
        let location = given.location.to_string_lossy().into_owned();
        let is_dir = given.resolved.is_dir();
        let all = &mut self.listing.folders.all;
        let namesake = all.iter().position(|it| it.name == name);
        if let Some(at) = namesake {
            let other = &all[at].location;
            ensure!(
                !self.used.contains(&at),
                "{other} and {location} would both get the path {name}: give a folder that has both"
            );
            let is_meant = self.choices.name.is_some() || self.choices.replaces;
            if self.present.values().any(|it| *it == at) && !is_meant {
                let remedy = if is_dir {
                    format!(
                        "To add it, give it another name with --as NAME. If it takes the place of that folder, add {}",
                        option("--as", &name)
                    )
                } else {
                    "Rename it, or import its folder".to_owned()
                };
                bail!(
                    "the collection has the path {name} from {other}, so {location} would overwrite those passages. {remedy}"
                );
            }
            self.present.retain(|_, it| *it != at);
        }
        if is_dir {
            self.listing.scope.claims.push(Claim {
                name: name.clone(),
                location: location.clone(),
                former: namesake.map(|at| all[at].location.clone()),
            });
        }
        let at = namesake.unwrap_or(all.len());
        match all.get_mut(at) {
            Some(moved) => moved.location = location,
            None => all.push(Folder {
                name,
                location,
                patterns: Patterns::default(),
            }),
        }
        self.present.insert(given.resolved.clone(), at);
        self.add_aliases(given, at);
        Ok(at)
    }

    /// Release 0.6.0 has remembered no folders, so a new location may be a part of one that is stored.
    fn add_aliases(&mut self, given: &Given<'_>, at: usize) {
        let Listing { folders, scope, .. } = &mut self.listing;
        let end = if given.resolved.is_dir() { "/" } else { "" };
        for above in given.location.ancestors().skip(1) {
            if let Some(name) = above.file_name()
                && folders.all.iter().all(|it| *it.name != *name)
                && let Ok(within) = given.location.strip_prefix(above)
            {
                let alias = format!("{}/{}{end}", name.display(), within.display());
                scope.aliases.insert(alias, folders.all[at].name.clone());
            }
        }
    }

    /// Lists all of a remembered folder or file, unless that was done.
    fn add_folder(&mut self, at: usize, root: &Path) -> anyhow::Result<()> {
        self.used.insert(at);
        let name = self.listing.folders.all[at].name.clone();
        if !root.is_dir() {
            if self.listing.scope.paths.insert(name.clone()) {
                self.add_file(root, name);
            }
        } else if self.listing.scope.paths.insert(format!("{name}/")) {
            let mut walk = self.begin_walk(at, root)?;
            self.walk(&mut walk, root, &name)?;
        }
        Ok(())
    }

    fn begin_walk(&self, at: usize, root: &Path) -> anyhow::Result<Walk> {
        let patterns = &self.listing.folders.all[at].patterns;
        Ok(Walk {
            root: root.to_owned(),
            selection: Selection::new(root, patterns, self.choices.reading)?,
        })
    }

    fn walk(&mut self, walk: &mut Walk, folder: &Path, folder_path: &str) -> anyhow::Result<()> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            entries.push((entry.file_name(), entry.file_type()?));
        }
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        walk.selection.enter(folder)?;
        for (name, kind) in entries {
            let entry = folder.join(&name);
            let path = format!("{folder_path}/{}", name.to_string_lossy());
            match walk.selection.refuses(&entry, kind.is_dir()) {
                Some(Reason::Hidden) => {}
                Some(Reason::Gitignore) => self.listing.ignored.push(path),
                Some(Reason::Pattern) => self.listing.unwanted.push(path),
                None if kind.is_symlink() && !walk.follows(&entry) => self.listing.links.push(path),
                None => self.add_entry(walk, &entry, kind.is_dir(), path),
            }
        }
        walk.selection.leave();
        Ok(())
    }

    fn add_entry(&mut self, walk: &mut Walk, entry: &Path, is_dir: bool, mut path: String) {
        let listed = if let Some(&at) = self.present.get(entry) {
            path.clone_from(&self.listing.folders.all[at].name);
            self.add_folder(at, entry)
        } else if is_dir {
            self.walk(walk, entry, &path)
        } else if self.is_too_new(entry) {
            return self.listing.too_new.push(path);
        } else {
            return self.add_file(entry, path);
        };
        if let Err(error) = listed {
            self.listing.unreadable.push(Unreadable {
                path: format!("{path}/"),
                reason: format!("{error:#}"),
            });
        }
    }

    fn is_too_new(&self, file: &Path) -> bool {
        Format::of(file).is_some_and(|it| it.since() > self.choices.reading)
    }

    fn add_file(&mut self, file: &Path, path: String) {
        let listing = &mut self.listing;
        let Some(format) = Format::of(file) else {
            listing.others.push(path);
            return;
        };
        let reason = match file.metadata() {
            Err(error) => error.to_string(),
            Ok(found) if !found.is_file() => "it is not a regular file".to_owned(),
            Ok(_) if listing.documents.contains_key(&path) => {
                "its name is not UTF-8, and reads like that of another file: rename it".to_owned()
            }
            Ok(_) => {
                let file = file.to_owned();
                listing.documents.insert(path, Document { file, format });
                return;
            }
        };
        listing.unreadable.push(Unreadable { path, reason });
    }

    /// Decides about the remembered folders that are not on this machine.
    fn finish(self, all: &[Given<'_>]) -> Listing {
        let mut listing = self.listing;
        let present: HashSet<usize> = self.present.into_values().collect();
        for (at, folder) in listing.folders.all.iter().enumerate() {
            if present.contains(&at) {
                continue;
            }
            let name = &folder.name;
            let location = Path::new(&folder.location);
            let was_within = |given: &Given<'_>| {
                location.starts_with(&given.location) || location.starts_with(&given.resolved)
            };
            if all.iter().any(was_within) && location.try_exists().is_ok_and(|it| !it) {
                listing
                    .scope
                    .paths
                    .extend([name.clone(), format!("{name}/")]);
            }
            listing.scope.absent.insert(name.clone());
        }
        if self.choices.replaces {
            let all = std::mem::take(&mut listing.folders.all).into_iter();
            let used = all.enumerate().filter(|(at, _)| self.used.contains(at));
            listing.folders.all = used.map(|(_, folder)| folder).collect();
        }
        listing
    }
}

impl Walk {
    /// Whether a link is read. Whoever supplies documents must not be able to publish other files of
    /// this machine. A link that leads nowhere is an unreadable document.
    fn follows(&self, link: &Path) -> bool {
        let target = link.canonicalize().ok();
        target.is_none_or(|it| it.starts_with(&self.root) && !it.is_dir())
    }
}
