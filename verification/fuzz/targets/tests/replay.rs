//! Replays the corpus and all regression inputs through the fuzz targets, on the stable toolchain
//! and in every test run.

use std::fs;
use std::path::{Path, PathBuf};

use bellwether_fuzz_targets::TARGETS;

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The sorted files of a directory, or none if it does not exist.
fn files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.is_file());
    files.sort();
    files
}

/// The sorted names in `dir` that end in `suffix`, without the suffix.
fn named(dir: &str, suffix: &str) -> Vec<String> {
    let entries = fs::read_dir(fuzz().join(dir)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> =
        names.filter_map(|name| name.strip_suffix(suffix).map(str::to_owned)).collect();
    names.sort();
    names
}

#[test]
fn corpus_violates_no_invariant() {
    for target in TARGETS {
        let corpus = files(&fuzz().join("corpus").join(target.name));
        assert!(!corpus.is_empty(), "the corpus of {} is empty", target.name);
        for file in corpus {
            replay(target.run, &file);
        }
    }
}

#[test]
fn regression_inputs_violate_no_invariant() {
    for target in TARGETS {
        for file in files(&fuzz().join("regressions").join(target.name)) {
            replay(target.run, &file);
        }
    }
}

/// A library parses MQTT packets, so an update of it could change what they accept.
#[test]
fn mqtt_seeds_with_any_one_byte_changed_violate_no_invariant() {
    for version in ["3.1", "3.1.1", "5"] {
        let seed = fs::read(fuzz().join(format!("corpus/mqtt/seed-{version}"))).unwrap();
        for position in 0..seed.len() {
            let mut input = seed.clone();
            for byte in 0..=u8::MAX {
                input[position] = byte;
                bellwether_fuzz_targets::mqtt(&input);
            }
        }
    }
}

/// Each replacement is a size, a count or a format code that changes the structure.
#[test]
fn amqp10_seeds_with_any_one_byte_changed_violate_no_invariant() {
    for file in files(&fuzz().join("corpus/amqp10")) {
        let seed = fs::read(file).unwrap();
        for position in 0..seed.len() {
            let mut input = seed.clone();
            for byte in [0, 1, 0x40, 0x45, 0x53, 0x72, 0x75, 0xa0, 0xa3, 0xc1, 0xe0, 0xf0, 0xff] {
                input[position] = byte;
                bellwether_fuzz_targets::amqp10(&input);
            }
        }
    }
}

/// Libraries unpack the batches, and none of them may panic.
#[test]
fn stream_seeds_with_any_one_bit_changed_violate_no_invariant() {
    for file in files(&fuzz().join("corpus/stream")) {
        let seed = fs::read(file).unwrap();
        for bit in 0..8 * seed.len() {
            let mut input = seed.clone();
            input[bit / 8] ^= 1 << (bit % 8);
            bellwether_fuzz_targets::stream(&input);
        }
    }
}

/// Runs one input. A failure names the file, which can be passed to `cargo fuzz run`.
fn replay(run: fn(&[u8]), file: &Path) {
    let bytes = fs::read(file).unwrap();
    let panicked = std::panic::catch_unwind(|| run(&bytes)).is_err();
    assert!(!panicked, "the input is {}", file.display());
}

#[test]
fn fuzzers_and_corpus_directories_match_the_targets() {
    let targets: Vec<String> = TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(named("fuzz_targets", ".rs"), targets);
    assert_eq!(named("corpus", ""), targets);
    let known = |name: &String| targets.contains(name);
    assert!(named("regressions", "").iter().all(|name| known(name) || name == ".gitkeep"));
}
