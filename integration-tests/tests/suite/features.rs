//! The tools of this crate must reuse the libraries that were compiled for the `bellwether` binary.

use std::collections::BTreeSet;
use std::process::Command;

/// One line for each library that `packages` need, with its features.
fn libraries(packages: &[&str]) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p} {f}"])
        .args(packages.iter().map(|package| format!("--package=bellwether-{package}")))
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8_lossy(&tree.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn tools_and_the_binary_enable_the_same_features() {
    let together = libraries(&["cli", "integration-tests", "bench"]);
    for package in ["cli", "integration-tests", "bench"] {
        let differing = &libraries(&[package]) - &together;
        assert!(
            differing.is_empty(),
            "{package} has other features; adjust integration-tests/Cargo.toml: {differing:#?}"
        );
    }
}
