//! Renames earlier files of the audit log: `audit.log` becomes `audit.log.1`, that one `.2`, and so
//! on.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Makes room for a new file, and deletes the oldest one if there are more than `kept`.
pub(super) fn rotate(file: &Path, kept: u32) -> io::Result<()> {
    // An earlier attempt may have stopped half-way.
    if !file.try_exists()? {
        return Ok(());
    }
    for number in (1..kept).rev() {
        rename(&numbered(file, number), &numbered(file, number + 1))?;
    }
    rename(file, &numbered(file, 1))
}

/// Replaces `to`. A missing file is not an error.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn numbered(file: &Path, number: u32) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}
