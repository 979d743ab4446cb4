//! The tests of a single crate get the same features as those of the whole workspace.

use std::{collections::BTreeSet, process::Command};

/// The packages that `cargo tree` prints with these arguments, each with its features. The two
/// packages of `crates/testing/features` are left out.
#[expect(clippy::disallowed_methods, reason = "a test with real programs")]
fn packages(arguments: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--color=never", "--prefix=none"])
        .arg("--format={p} [{f}]")
        .args(arguments.split(' '))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    let packages: BTreeSet<String> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter(|line| !line.is_empty() && !line.contains("crates/testing/features"))
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect();
    assert!(packages.len() > 10, "{output:?}");
    packages
}

#[test]
fn this_package_has_every_feature_that_the_workspace_uses() {
    let missing = &packages("--workspace") - &packages("--package holdfast-features");
    assert!(
        missing.is_empty(),
        "add the new crate or dev-dependency to crates/testing/features/Cargo.toml, \
         which lacks {missing:#?}"
    );
}

#[test]
fn every_crate_depends_on_this_package() {
    let unified = packages("--workspace --invert holdfast-unify-features --depth 1");
    let missing = &packages("--workspace --depth 0") - &unified;
    assert!(
        missing.is_empty(),
        "add the dev-dependency holdfast-unify-features to {missing:#?}"
    );
}

#[test]
fn the_server_gets_no_feature_for_tests() {
    let mut shipped = packages("--package holdfast --edges no-dev");
    shipped.retain(|package| {
        let (_, features) = package.rsplit_once('[').expect("the format has a bracket");
        features.contains("testing") || features.contains("test-util")
    });
    assert!(shipped.is_empty(), "{shipped:#?}");
}
