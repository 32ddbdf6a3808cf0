//! Rebuilds the crate when a file of the embedded web UI changes.

fn main() {
    println!("cargo::rerun-if-changed=ui");
}
