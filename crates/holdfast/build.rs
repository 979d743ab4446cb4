//! Sets the build's name: the version, and the commit if it is given or cheap to determine.
//!
//! Builds without the `.git` folder, such as those of an image, pass the commit in `BUILD_COMMIT`.
//! A release passes its tag there, such as `v0.4.0`, and is named by its version alone.
//! No variable here starts with `HOLDFAST_`: cargo passes these variables on to the programs that
//! it runs, which would read them as settings. Unoptimised builds are for development and have no
//! commit; otherwise every new commit would link the binary again.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let given = variable("BUILD_COMMIT").filter(|commit| !commit.is_empty());
    let is_optimised = variable("OPT_LEVEL").is_some_and(|level| level != "0");
    let commit = given.or_else(|| is_optimised.then(head_commit).flatten());
    let version = env!("CARGO_PKG_VERSION");
    let commit = commit.filter(|commit| commit.strip_prefix('v') != Some(version));
    let commit = commit.map_or_else(String::new, |commit| format!("+{commit}"));
    println!("cargo::rustc-env=BUILD_VERSION={version}{commit}");
}

#[expect(clippy::disallowed_methods, reason = "settings of the build")]
fn variable(name: &str) -> Option<String> {
    env::var_os(name)?.into_string().ok()
}

/// The commit that is checked out, if this is a git clone.
fn head_commit() -> Option<String> {
    // Git appends a line here for every commit and every checkout.
    let history = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&history).exists() {
        println!("cargo::rerun-if-changed={history}");
    }
    git(&["rev-parse", "--short", "HEAD"])
}

#[expect(clippy::disallowed_methods, reason = "part of the build")]
fn git(words: &[&str]) -> Option<String> {
    let output = Command::new("git").args(words).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
