#!/usr/bin/env bash
# Measures Bellwether, RabbitMQ and NATS JetStream with the same loads on this machine, one after the other, and prints a table of
# medians, tables of ratios, a line of JSON for each workload, and where it has drawn pictures. It installs what it
# needs, and says so. Try:
#
#   bench/compare.sh --trials --churn                                          # every figure
#   bench/compare.sh
#   bench/compare.sh --systems bellwether,rabbitmq --workloads 1k,single --rounds 1
#   bench/compare.sh --systems bellwether-amqp,rabbitmq --workloads 1k,50-queues --churn   # the same AMQP client on both
#   bench/compare.sh --help
#
# Whatever it starts ends with it, also after Ctrl-C, and its data go too. Load goes to this machine only.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
target="${CARGO_TARGET_DIR:-$here/../target}"

command -v cargo >/dev/null || { echo "There is no cargo: install Rust from https://rustup.rs first." >&2; exit 1; }

# In memory a sync takes no time: figures from there say nothing, but what the disk costs.
temporary="${TMPDIR:-/tmp}"
if [[ " $* " == *" --in-memory "* ]]; then
    temporary=/dev/shm
elif [[ "$(stat --file-system --format %T "$temporary")" =~ ^(tmpfs|ramfs)$ ]]; then
    echo "$temporary is in memory, and all data would lie there: set TMPDIR to a folder on a disk." >&2
    exit 1
fi

# Two thousand connections, and the files of three servers.
ulimit -Sn 20000 2>/dev/null || ulimit -Sn "$(ulimit -Hn)"

echo "Building the release binary and the load (the first time takes a few minutes)" >&2
build=(cargo build --quiet --release --locked --manifest-path "$here/../Cargo.toml")
# One after the other: built together, the broker would have whatever the peers' clients ask of the libraries that they share.
"${build[@]}" -p bellwether-cli
"${build[@]}" -p bellwether-bench --features bellwether-bench/peers --bin bellwether-compare --bin trial
export BELLWETHER_BIN="${BELLWETHER_BIN:-$target/release/bellwether}"

folder="$(mktemp --directory "$temporary/bellwether-bench-XXXXXX")"
load=
clean_up() {
    trap '' INT TERM HUP
    if [ -n "$load" ]; then
        # It ends its servers first. They end with it in any case.
        kill -TERM "$load" 2>/dev/null || true
        wait "$load" || true
    fi
    rm -rf "$folder"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
TMPDIR="$folder" "$target/release/bellwether-compare" "$@" &
load=$!
status=0
wait "$load" || status=$?
load=
exit "$status"
