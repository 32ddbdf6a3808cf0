//! Determinism across processes: memory addresses and hash seeds must not influence a history.

use std::process::Command;

/// The full trace that `sim-soak` prints for a seed, including the disk checksum.
fn trace(kind: &[&str], seed: &str) -> String {
    let program = env!("CARGO_BIN_EXE_sim-soak");
    let everything = ["--seed", seed, "--tell", "--story-lines", "1000000"];
    let output = Command::new(program).args(kind).args(everything).output().expect("sim-soak runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("the trace is UTF-8")
}

/// The disk checksum catches randomness that the steps do not show, such as segment nonces.
#[test]
fn same_seed_gives_the_same_trace_and_disk_contents_in_every_process() {
    for (kind, seed) in [(&[][..], "8"), (&[], "9"), (&["--whole"], "8"), (&["--whole"], "9")] {
        let (one, other) = (trace(kind, seed), trace(kind, seed));
        assert!(one.lines().count() > 500 && one.contains("Checksum of all disks"), "{one:.500}");
        let parts = one.lines().zip(other.lines()).find(|(one, other)| one != other);
        assert_eq!(parts, None, "seed {seed}, {kind:?}");
        assert_eq!(one.len(), other.len());
    }
}
