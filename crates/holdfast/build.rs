//! Sets the build's kind and its version.
//!
//! The version has the commit after a `+`, if that is given or cheap to determine. Builds without
//! the `.git` folder, such as those of an image, pass the commit in `BUILD_COMMIT`. A release passes
//! its tag there, such as `v0.4.0`, and is named by its version alone. A build that is not fully
//! optimised also has its kind there, as in `0.4.0+1a2b3c4.quick`.
//!
//! No variable here starts with `HOLDFAST_`: cargo passes these variables on to the programs that
//! it runs, which would read them as settings.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let kind = build_kind();
    let given = variable("BUILD_COMMIT").filter(|commit| !commit.is_empty());
    // Debug builds have no commit; otherwise every new commit would link the binary again.
    let commit = given.or_else(|| (kind != "debug").then(head_commit).flatten());
    let mut version = env!("CARGO_PKG_VERSION").to_owned();
    let commit = commit.filter(|commit| commit.strip_prefix('v') != Some(&version));

    let mut suffixes = Vec::from_iter(commit);
    if kind != "release" {
        suffixes.push(kind.to_owned());
    }
    if !suffixes.is_empty() {
        version = format!("{version}+{}", suffixes.join("."));
    }
    println!("cargo::rustc-env=BUILD_KIND={kind}");
    println!("cargo::rustc-env=BUILD_VERSION={version}");
}

/// Cargo does not tell a build script the name of the profile. The profile `quick` inherits from
/// `dev`, and is recognised by its lack of debug assertions.
fn build_kind() -> &'static str {
    if variable("PROFILE").as_deref() == Some("release") {
        "release"
    } else if variable("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        "debug"
    } else {
        "quick"
    }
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
