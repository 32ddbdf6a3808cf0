#!/usr/bin/env bash
# Counts the instructions that a message costs on the hot paths, and compares them with bench/instructions/figures.txt. They are the same
# whatever else the machine does, so that a change that makes a path slower is seen where times would not show it.
#
#   bench/instructions.sh            compares; ends with 1 when a path costs more, or less, than it did
#   bench/instructions.sh --store    stores new figures
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if ! command -v valgrind >/dev/null; then
    as_root=()
    [ "$(id -u)" -eq 0 ] || as_root=(sudo)
    command -v apt-get >/dev/null || { echo "Counting instructions needs valgrind, and there is no apt-get here to install it." >&2; exit 1; }
    echo "Installing with apt-get: valgrind"
    install=("${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends valgrind)
    # The package lists may be missing or old.
    "${install[@]}" >/dev/null || { "${as_root[@]}" apt-get update -qq && "${install[@]}" >/dev/null; }
fi
cargo build --quiet --release --locked --manifest-path "$here/../Cargo.toml" -p bellwether-cli -p bellwether-instructions --bin bellwether-instructions
exec "${CARGO_TARGET_DIR:-$here/../target}/release/bellwether-instructions" "$@"
