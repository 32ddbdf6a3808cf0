#!/usr/bin/env bash
# Chaos: three brokers on a ZooKeeper ensemble of three, under load and under faults drawn from a seed; then everything
# is healed and drained, and a checker says whether a promise was broken. Try:
#
#   integration-tests/chaos.sh --release --minutes 10
#   integration-tests/chaos.sh --minutes 2 --faults kill,pause --seed 7
#   integration-tests/chaos.sh --minutes 5 --faults partition,combo --report chaos.html
#   integration-tests/chaos.sh --attach broker-1:7400 --faults drain
#   integration-tests/chaos.sh --attach broker-1:7400 --fault-command 'integration-tests/faults/ssh.sh kill'
#
# docs/use/test-a-failover.md explains them. --help-all builds the driver, and lists every flag and fault.
#
# It shares the light build of `cargo demo`. With --release it uses the optimized build and the full load.
# Its own cluster runs on loopback, in a folder that is removed when nothing was violated, and ends with this script.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

build=(--profile light --no-default-features --features bellwether-cli/light)
profile=light
arguments=()
attached=no
for argument in "$@"; do
    case "$argument" in
        --help | -h) sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 0 ;;
        --help-all) attached=yes argument=--help ;;
        --attach | --attach=*) attached=yes ;;
    esac
    if [ "$argument" = --release ]; then
        build=(--release)
        profile=release
    else
        arguments+=("$argument")
    fi
done

# Light brokers cannot carry the full load.
[ "$profile" = release ] || [ -n "${BELLWETHER_BIN:-}" ] || arguments+=(--small)

command -v cargo >/dev/null || { echo "There is no cargo: install Rust from https://rustup.rs first." >&2; exit 1; }
if [ "$attached" = yes ]; then
    echo "Building the chaos driver (the first time takes a few minutes)"
    exec cargo run --quiet --profile "$profile" --no-default-features --manifest-path "$here/../Cargo.toml" \
        -p bellwether-integration-tests --bin chaos -- "${arguments[@]}"
fi
"$here/install.sh" --chaos
echo "Building the $profile binary and the chaos driver (the first time takes a few minutes)"
cargo build --quiet "${build[@]}" --manifest-path "$here/../Cargo.toml" -p bellwether-cli -p bellwether-integration-tests --bin bellwether --bin chaos

target="${CARGO_TARGET_DIR:-$here/../target}/$profile"
export BELLWETHER_BIN="${BELLWETHER_BIN:-$target/bellwether}"
exec "$target/chaos" "${arguments[@]}"
