#!/usr/bin/env bash
# The chaos test: runs three brokers beside three ZooKeeper servers under load, and injects faults
# that it draws from a seed. It then heals the faults, and checks every message. The Debian package
# installs this script as bellwether-chaos. Try:
#
#   chaos.sh --minutes 2 --faults kill,pause --seed 7
#   chaos.sh --minutes 5 --faults partition,combo --report chaos.html
#   chaos.sh --attach broker-1:7400 --faults drain
#   chaos.sh --attach broker-1:7400 --fault-command 'integration-tests/faults/ssh.sh kill'
#
# The package has the fault commands in /usr/share/bellwether/faults. The manual's page "Test a
# failover" explains them, and --help-all lists every flag and fault.
#
# The script builds nothing if it finds a driver: $CHAOS_BIN, that of its own package, or that of
# the package of $BELLWETHER_BIN. Otherwise it shares the light build of `cargo demo`, or with
# --release uses the optimized build and the full load.
#
# Its own cluster runs on loopback and ends with the script. A clean run removes its directory.
set -euo pipefail
script="$(readlink -f "${BASH_SOURCE[0]}")"
here="$(dirname "$script")"

build=(--profile light --no-default-features --features bellwether-cli/light)
profile=light
arguments=()
attached=no
for argument in "$@"; do
    case "$argument" in
        --help | -h) sed -n '2,/^set /s/^# \{0,1\}//p' "$script"; exit 0 ;;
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

# Runs the driver of the package whose programs are in directory $1, if there is one.
try_package() {
    local driver="${CHAOS_BIN:-$1/../lib/bellwether/chaos}"
    [ -n "${CHAOS_BIN:-}" ] || [ -x "$driver" ] || return 0
    [ ! -x "$1/bellwether" ] || export BELLWETHER_BIN="${BELLWETHER_BIN:-$1/bellwether}"
    export CHAOS_SHIM_DIR="${CHAOS_SHIM_DIR:-${XDG_CACHE_HOME:-${HOME:-$PWD}/.cache}/bellwether-chaos}"
    exec "$driver" "${arguments[@]}"
}
try_package "$here"
[ -z "${BELLWETHER_BIN:-}" ] || try_package "$(dirname "$(readlink -f "$BELLWETHER_BIN")")"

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
