//! The tools of this crate must reuse the libraries that were compiled for the `bellwether` binary.

use std::collections::BTreeSet;
use std::process::Command;

/// One line for each library that `packages` need, with its features.
fn libraries(packages: &[&str], flags: &[&str]) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p} {f}"])
        .args(packages.iter().map(|package| format!("--package=bellwether-{package}")))
        .args(flags)
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8_lossy(&tree.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn tools_and_the_binary_enable_the_same_features() {
    let together = libraries(&["cli", "integration-tests", "bench"], &[]);
    for package in ["cli", "integration-tests", "bench"] {
        let differing = &libraries(&[package], &[]) - &together;
        assert!(
            differing.is_empty(),
            "{package} has other features; adjust integration-tests/Cargo.toml: {differing:#?}"
        );
    }
}

#[test]
fn chaos_reuses_the_light_build_which_has_no_large_c_library() {
    let light = ["--no-default-features"];
    let together = libraries(&["cli", "integration-tests"], &light);
    assert_eq!(&libraries(&["cli"], &light) - &together, BTreeSet::new());
    for library in ["aws-lc-sys", "tikv-jemalloc-sys"] {
        assert!(!together.iter().any(|line| line.starts_with(library)), "{library} is built");
    }
}
