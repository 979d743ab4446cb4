//! The names of everything in a backup location.
//!
//! ```text
//! holdfast-backups                    says that this is such a place
//! <backup>/begun                      a backup was begun; its text is the attempt
//! <backup>/backup                     its document; without it, the backup does not exist
//! <backup>/copy                       in the server's own store: the document and the manifests again
//! <backup>/deleted                    it was deleted; objects that only it needed may be left
//! <backup>/hold-<holder>              a server is restoring it
//! objects/<2 digits>/<hash>           the objects of all backups, named by the BLAKE3 of their bytes
//! objects/<2 digits>/<hash>.damaged   the object was found damaged
//! objects/renewed/<hash>.<number>     a further copy, where the object could not be replaced
//! deleting/<number>                   objects are being deleted
//! ```
//!
//! `<backup>` is the backup's name, or `<name>@<attempt>` in the server's own store.

use holdfast_storage::Digest;
use holdfast_types::Failure;
use object_store::path::Path;

/// Name of the marker file that identifies a backup location.
pub const MARKER: &str = "holdfast-backups";
/// Name of the marker file for backups in the server's own store. It differs from [`MARKER`] so
/// that neither kind of location can be opened as the other, whose deletions would mistake its
/// objects for unused ones.
pub(crate) const OWN_MARKER: &str = "holdfast-own-backups";
/// The folder with the objects.
pub const OBJECTS: &str = "objects";
/// The folder with a file for each running deletion.
pub(crate) const DELETIONS: &str = "deleting";
/// Separates the backup's name from the attempt id in a folder name.
const ATTEMPT: char = '@';
/// Suffix of a note about a damaged object.
const DAMAGED: &str = ".damaged";
/// How the file name of a hold begins.
pub(crate) const HOLD: &str = "hold-";
/// Maximum length of a backup's name.
const NAME_LENGTH_MAX: usize = 128;

/// Rejects a name that is not a portable folder name.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let letters = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_good = (1..=NAME_LENGTH_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.chars().all(letters)
        && ![OBJECTS, DELETIONS].contains(&name);
    if is_good {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_LENGTH_MAX).collect();
    Err(Failure::invalid(format!(
        "{shown:?} can't be the name of a backup: it takes 1 to {NAME_LENGTH_MAX} letters, digits, hyphens, underscores and dots, does not begin with a dot, and is neither {OBJECTS:?} nor {DELETIONS:?}"
    )))
}

/// The folder of one attempt to make a backup.
pub(crate) fn folder_of_attempt(name: &str, attempt: &str) -> String {
    format!("{name}{ATTEMPT}{attempt}")
}

/// The name of the backup that a folder belongs to, if it belongs to one.
pub(crate) fn name_of_folder(folder: &str, has_attempts: bool) -> Option<&str> {
    let name = if has_attempts {
        folder.split_once(ATTEMPT)?.0
    } else {
        folder
    };
    check_name(name).is_ok().then_some(name)
}

pub(crate) fn document(folder: &str) -> Path {
    Path::from_iter([folder, "backup"])
}

pub(crate) fn copy(folder: &str) -> Path {
    Path::from_iter([folder, "copy"])
}

pub(crate) fn begun(folder: &str) -> Path {
    Path::from_iter([folder, "begun"])
}

pub(crate) fn deleted(folder: &str) -> Path {
    Path::from_iter([folder, "deleted"])
}

pub(crate) fn deletion(number: &str) -> Path {
    Path::from_iter([DELETIONS, number])
}

pub(crate) fn object(content: Digest) -> Path {
    let name = content.to_string();
    Path::from_iter([OBJECTS, &name[..2], &name])
}

pub(crate) fn renewed_folder() -> Path {
    Path::from_iter([OBJECTS, "renewed"])
}

pub(crate) fn renewed(content: Digest, number: u64) -> Path {
    renewed_folder().join(format!("{content}.{number}"))
}

/// Returns the path of the note that marks an object as damaged.
pub(crate) fn damage_note(content: Digest) -> Path {
    let name = content.to_string();
    Path::from_iter([OBJECTS, &name[..2], &format!("{name}{DAMAGED}")])
}

/// Whether a file has a name that backups use, other than the marker.
pub(crate) fn is_of_backups(file: &Path, has_attempts: bool) -> bool {
    match file.as_ref().split('/').collect::<Vec<_>>()[..] {
        [OBJECTS, _, name] => ObjectFile::parse(name).is_some(),
        [DELETIONS, _] => true,
        [_, file] if file.starts_with(HOLD) => true,
        [folder, "copy"] => has_attempts && name_of_folder(folder, true).is_some(),
        [folder, "begun" | "backup" | "deleted"] => name_of_folder(folder, has_attempts).is_some(),
        _ => false,
    }
}

/// The kinds of file in the objects folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObjectFile {
    Object(Digest),
    Renewed(Digest, u64),
    DamageNote(Digest),
}

impl ObjectFile {
    pub(crate) fn parse(file: &str) -> Option<Self> {
        match file.strip_suffix(DAMAGED) {
            Some(digest) => Digest::from_hex(digest).map(Self::DamageNote),
            None => match file.split_once('.') {
                Some((digest, number)) => Some(Self::Renewed(
                    Digest::from_hex(digest)?,
                    number.parse().ok()?,
                )),
                None => Digest::from_hex(file).map(Self::Object),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_recognised() {
        let digest = Digest::of(b"x");
        let parsed = |path: Path| ObjectFile::parse(path.filename().unwrap());
        assert_eq!(parsed(object(digest)), Some(ObjectFile::Object(digest)));
        let copy = renewed(digest, 7);
        assert_eq!(copy.as_ref(), format!("objects/renewed/{digest}.7"));
        assert_eq!(parsed(copy), Some(ObjectFile::Renewed(digest, 7)));
        let note = parsed(damage_note(digest));
        assert_eq!(note, Some(ObjectFile::DamageNote(digest)));
        assert_eq!(ObjectFile::parse("thesis.txt"), None);
        let folder = folder_of_attempt("nightly", "7f");
        assert_eq!(name_of_folder(&folder, true), Some("nightly"));
        assert_eq!(name_of_folder(&folder, false), None);
        assert_eq!(name_of_folder("nightly", false), Some("nightly"));
        assert_eq!(name_of_folder("objects", false), None);
    }
}
