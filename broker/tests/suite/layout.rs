//! The layers of ARCHITECTURE.md: a crate of the broker depends only on lower layers, and the
//! top-level modules of a crate import each other without a cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// For each child of a module, the other children that it names.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The directories of the broker's crates by layer, lowest first.
const LAYERS: &[&[&str]] = &[
    &["core/options"],
    &["core/log", "core/routing", "core/topics", "codec/amqp", "identity"],
    &[
        "core/journal",
        "core/queue",
        "core/replication",
        "codec/amqp10",
        "codec/mqtt",
        "codec/stomp",
        "codec/stream",
        "shovel",
    ],
    &["telemetry"],
    &["shard"],
    &["config"],
    &["metadata"],
    &["cluster"],
    &["admission"],
    &["frontends/common", "frontends/gateway"],
    &["frontends/topics"],
    // No protocol uses another, so a change to one compiles none of the others.
    &[
        "frontends/amqp",
        "frontends/amqp10",
        "frontends/mqtt",
        "frontends/stomp",
        "frontends/stream",
    ],
    // Links reach the broker over AMQP 0-9-1, and the native protocol manages them.
    &["frontends/links"],
    &["frontends/native"],
    &["."],
];

/// The crates outside `broker/` that every layer may use.
const SHARED: &[&str] = &["protocol", "tls", "net", "text", "allocator", "coordinator"];

/// The crates that speak to clients or other clusters, of which the queues know nothing.
const PROTOCOL_CRATES: &[&str] =
    &["amqp", "amqp10", "mqtt", "stomp", "stream", "shovel", "identity"];

#[test]
fn a_crate_depends_only_on_lower_layers() {
    let mut allowed = Vec::from_iter(SHARED.iter().map(ToString::to_string));
    for layer in LAYERS {
        for directory in *layer {
            for dependency in dependencies_of(directory) {
                assert!(allowed.contains(&dependency), "{directory} uses {dependency}");
            }
        }
        allowed.extend(layer.iter().map(|directory| crate_name(directory)));
    }
}

/// Their manifests say `test = false`, so a test there would never run.
#[test]
fn targets_without_a_test_binary_have_no_tests() {
    let targets = [
        "frontends/gateway/src",
        "frontends/mqtt/src",
        "../cli/src/main.rs",
        "../integration-tests/src/bin/disk_script.rs",
        "../integration-tests/src/bin/siege",
        "../verification/fuzz/targets/src",
        "../verification/sim/src/bin",
    ];
    let mut paths = Vec::from(targets.map(in_broker));
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let has_test = source.contains("#[test]") || source.contains("#[tokio::test");
        assert!(!has_test, "{} has a test: remove `test = false`", path.display());
    }
}

#[test]
fn every_crate_of_the_broker_has_a_layer() {
    for parent in ["", "core/", "codec/", "frontends/"] {
        for entry in fs::read_dir(in_broker(parent)).unwrap().map(Result::unwrap) {
            let directory = format!("{parent}{}", entry.file_name().display());
            let is_crate = entry.path().join("Cargo.toml").exists();
            assert!(!is_crate || LAYERS.concat().contains(&directory.as_str()), "{directory}");
        }
    }
}

#[test]
fn the_core_and_the_shards_know_no_client_protocol() {
    let layers = LAYERS.concat();
    let is_inner = |one: &&&str| one.starts_with("core/") || ["telemetry", "shard"].contains(*one);
    for directory in layers.iter().filter(is_inner) {
        for dependency in dependencies_of(directory) {
            assert!(!PROTOCOL_CRATES.contains(&dependency.as_str()), "{directory}: {dependency}");
        }
    }
}

#[test]
fn top_level_modules_form_no_cycle() {
    for directory in ["shard", "cluster", "core/queue", "../client"] {
        let imports = imports_of(&in_broker(directory).join("src"), "crate::");
        assert!(imports.values().flatten().count() > 4, "{directory}: too few: {imports:?}");
        assert_eq!(in_cycles(imports), Imports::new(), "{directory} has an import cycle");
    }
}

#[test]
fn metadata_submodules_form_no_cycle() {
    let source = in_broker("metadata/src");
    let imports = imports_of(&source, "crate::");
    assert!(imports["declare"].contains("cache"), "too few imports: {imports:?}");
    for (module, named) in &imports {
        // An item that is imported through a re-export of `metadata` could hide a cycle.
        let item = named.iter().find(|name| !imports.contains_key(*name));
        assert_eq!(item, None, "{module} must import this from the submodule that defines it");
    }
    assert_eq!(in_cycles(imports), Imports::new(), "metadata has an import cycle");
}

#[test]
fn a_cycle_is_reported_without_the_modules_below_it() {
    let module = |name: &str, code: &str| (name.to_owned(), named_in(code, 1, "crate::"));
    let imports = Imports::from([
        module("a", "use crate::{b::B, c};"),
        module("b", "fn f() { super::a::g() }"),
        module("c", "// crate::a\n#[cfg(test)]\nmod tests {\n use crate::b; }"),
    ]);
    assert_eq!(in_cycles(imports).into_keys().collect::<Vec<_>>(), ["a", "b"]);
}

fn in_broker(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// The name of the crate in `directory`, without `bellwether-`.
fn crate_name(directory: &str) -> String {
    directory.replace("frontends/", "frontends-").rsplit('/').next().unwrap().to_owned()
}

/// The crates of this repository that ship with the crate in `directory`, without `bellwether-`.
fn dependencies_of(directory: &str) -> Vec<String> {
    let manifest = fs::read_to_string(in_broker(directory).join("Cargo.toml")).unwrap();
    let shipped = manifest.split("[dev-dependencies]").next().unwrap();
    let lines = shipped.lines().filter_map(|line| line.strip_prefix("bellwether-"));
    let names: Vec<String> =
        lines.map(|line| line.split(['.', ' ']).next().unwrap().to_owned()).collect();
    assert!(!names.is_empty(), "every crate uses at least one other, but {directory} does not");
    names
}

/// The imports among the children of the module in the directory `source`, whose path is `root`.
fn imports_of(source: &Path, root: &str) -> Imports {
    let mut imports = Imports::new();
    let mut pending = vec![source.to_owned()];
    while let Some(path) = pending.pop() {
        let relative = path.strip_prefix(source).unwrap().with_extension("");
        let parts: Vec<&str> = relative.iter().map(|part| part.to_str().unwrap()).collect();
        let is_test = |part: &&str| part.ends_with("tests") || *part == "test_support";
        if parts == ["lib"] || parts == ["mod"] || parts.iter().any(is_test) {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let depth = parts.iter().filter(|part| **part != "mod").count();
        let mut named = named_in(&fs::read_to_string(&path).unwrap(), depth, root);
        named.remove(parts[0]);
        imports.entry(parts[0].to_owned()).or_default().extend(named);
    }
    imports
}

/// The names that follow a path to `root` in a module `depth` levels below it, outside comments
/// and the inline test module.
fn named_in(file: &str, depth: usize, root: &str) -> BTreeSet<String> {
    let product = file.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: Vec<&str> = product.lines().filter_map(|line| line.split("//").next()).collect();
    let code = code.join("\n").replace(&"super::".repeat(depth), root);
    let first_word = |path: &str| {
        path.trim().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>()
    };
    let names = code.split(root).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap().split(',').map(first_word).collect(),
        None => vec![first_word(rest)],
    });
    names.collect()
}

/// Removes modules that import no remaining module, until only cycles and their importers are left.
fn in_cycles(mut imports: Imports) -> Imports {
    loop {
        let remaining: BTreeSet<String> = imports.keys().cloned().collect();
        imports.retain(|_, named| !named.is_disjoint(&remaining));
        if imports.len() == remaining.len() {
            return imports;
        }
    }
}
