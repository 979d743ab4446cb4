//! Which files of a folder are read: those that pass the user's patterns and the `.gitignore` files.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use anyhow::{Context, ensure};
use holdfast_documents::Reading;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::{Deserialize, Serialize};

const GITIGNORE: &str = ".gitignore";
/// Maximum size of a `.gitignore` file, whose patterns are compiled.
const GITIGNORE_BYTES_MAX: u64 = 256 << 10;

/// What the user has chosen for a folder. Patterns are written as lines of a `.gitignore` file in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Patterns {
    /// If there are any, only the files that match one are read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<String>,
    /// The files and folders that are left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// Whether `.gitignore` files are honoured, if the user has said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gitignore: Option<bool>,
}

impl Patterns {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Replaces each kind of choice that is `given`. An empty pattern only removes the earlier ones.
    pub(super) fn update(&mut self, given: &Self) {
        for (own, given) in [
            (&mut self.include, &given.include),
            (&mut self.exclude, &given.exclude),
        ] {
            if !given.is_empty() {
                *own = given.iter().filter(|it| !it.is_empty()).cloned().collect();
            }
        }
        self.gitignore = given.gitignore.or(self.gitignore);
    }
}

/// Why a file or a folder is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Hidden,
    Pattern,
    Gitignore,
}

/// The rules at one place of a walk through a folder. All paths are absolute and free of links.
pub(super) struct Selection {
    include: Gitignore,
    exclude: Gitignore,
    honours_gitignore: bool,
    /// The rules of the folders above the place, from the outermost.
    gitignores: Vec<Gitignore>,
}

impl Selection {
    /// The rules before `root` is entered.
    pub(super) fn new(root: &Path, patterns: &Patterns, reading: Reading) -> anyhow::Result<Self> {
        let mut selection = Self {
            include: compile(root, &patterns.include).context("--include-path")?,
            exclude: compile(root, &patterns.exclude).context("--exclude-path")?,
            // A collection of the first reading has ignored files, and must not lose them unasked.
            honours_gitignore: patterns.gitignore.unwrap_or(reading > Reading::First),
            gitignores: Vec::new(),
        };
        selection.enter_repository_of(root)?;
        Ok(selection)
    }

    /// Adds the rules of a folder, until [`Self::leave`].
    pub(super) fn enter(&mut self, folder: &Path) -> anyhow::Result<()> {
        let rules = if self.honours_gitignore {
            read_gitignore(folder).with_context(|| {
                let file = folder.join(GITIGNORE);
                format!("correct {}, or give --no-gitignore", file.display())
            })?
        } else {
            Gitignore::empty()
        };
        self.gitignores.push(rules);
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.gitignores.pop();
    }

    /// Why an entry of the folder that was entered last is left out, if it is.
    pub(super) fn refuses(&self, entry: &Path, is_dir: bool) -> Option<Reason> {
        let name = entry.file_name().unwrap_or_default();
        if name.as_encoded_bytes().starts_with(b".") {
            return Some(Reason::Hidden);
        }
        if self.is_ignored(entry, is_dir) {
            return Some(Reason::Gitignore);
        }
        let is_included = is_dir
            || self.include.is_empty()
            || (self.include.matched_path_or_any_parents(entry, false)).is_ignore();
        let is_excluded = self.exclude.matched(entry, is_dir).is_ignore();
        (!is_included || is_excluded).then_some(Reason::Pattern)
    }

    fn is_ignored(&self, entry: &Path, is_dir: bool) -> bool {
        let innermost_first = self.gitignores.iter().rev();
        let mut verdicts = innermost_first.map(|it| it.matched(entry, is_dir));
        verdicts
            .find(|it| !it.is_none())
            .is_some_and(|it| it.is_ignore())
    }

    /// Adds the rules from the top of the Git repository down to the parent of `root`. If they ignore
    /// `root` itself, the user wants it nevertheless, and they do not apply.
    fn enter_repository_of(&mut self, root: &Path) -> anyhow::Result<()> {
        let ancestors = Vec::from_iter(root.ancestors());
        let Some(top) = ancestors.iter().position(|it| it.join(".git").exists()) else {
            return Ok(());
        };
        for pair in ancestors[..=top].windows(2).rev() {
            self.enter(pair[1])?;
            if self.is_ignored(pair[0], true) {
                self.gitignores.clear();
                break;
            }
        }
        Ok(())
    }
}

fn compile(root: &Path, patterns: &[String]) -> anyhow::Result<Gitignore> {
    let mut builder = GitignoreBuilder::new(root);
    builder.allow_unclosed_class(false);
    for pattern in patterns {
        // A shell completes paths in this way, which would match nothing.
        let anchored = pattern.strip_prefix('.').filter(|it| it.starts_with('/'));
        builder.add_line(None, anchored.unwrap_or(pattern))?;
    }
    Ok(builder.build()?)
}

fn read_gitignore(folder: &Path) -> anyhow::Result<Gitignore> {
    let file = folder.join(GITIGNORE);
    match fs::symlink_metadata(&file) {
        Ok(found) if found.is_file() => {}
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        // Git does not follow a link either.
        Ok(_) | Err(_) => return Ok(Gitignore::empty()),
    }
    let mut bytes = Vec::new();
    let mut limited = File::open(&file)?.take(GITIGNORE_BYTES_MAX + 1);
    limited.read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= GITIGNORE_BYTES_MAX,
        "it has more than {} KiB",
        GITIGNORE_BYTES_MAX >> 10
    );
    let mut builder = GitignoreBuilder::new(folder);
    let text = String::from_utf8_lossy(&bytes);
    for line in text.trim_start_matches('\u{feff}').lines() {
        // To Git, a malformed pattern matches nothing.
        drop(builder.add_line(None, line));
    }
    Ok(builder.build()?)
}
