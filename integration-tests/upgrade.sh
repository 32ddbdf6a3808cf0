#!/usr/bin/env bash
# A rolling upgrade from the previous release to this version, broker by broker, and back again: under load, with TLS on every port, with logins.
# To be run before a release, from the one before. Try:
#
#   integration-tests/upgrade.sh --from 81939a52
#   integration-tests/upgrade.sh --binary /usr/bin/bellwether
#
# --from REV     builds the earlier version from this revision, once: the binary is kept in target/upgrade, by its commit
# --binary FILE  an earlier version that is built already
# --runs N       so many times (1)
# --build-only   prints the path of the earlier version's binary and runs no test
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
root="$here/.."

from="" binary="" runs=1 build_only=no
usage() {
    sed -n '2,11s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
}
while [ $# -gt 0 ]; do
    case "$1" in
    --from | --binary | --runs)
        [ $# -ge 2 ] || { echo "upgrade.sh: $1 needs a value" >&2; exit 2; }
        case "$1" in
        --from) from="$2" ;;
        --binary) binary="$2" ;;
        --runs) runs="$2" ;;
        esac
        shift 2
        ;;
    --build-only) build_only=yes; shift ;;
    --help) usage; exit 0 ;;
    *) echo "upgrade.sh: unknown argument $1" >&2; usage >&2; exit 2 ;;
    esac
done
if [ -n "$from" ] && [ -n "$binary" ] || [ -z "$from$binary" ]; then
    echo "upgrade.sh: give either --from REV or --binary FILE" >&2
    exit 2
fi
case "$runs" in
'' | *[!0-9]* | 0) echo "upgrade.sh: --runs $runs: give a number from 1" >&2; exit 2 ;;
esac

"$here/install.sh" --no-node
command -v cargo >/dev/null || { echo "There is no cargo: install Rust from https://rustup.rs first." >&2; exit 1; }

target="${CARGO_TARGET_DIR:-$root/target}"
if [ -n "$from" ]; then
    commit="$(git -C "$root" rev-parse --verify --quiet "$from^{commit}")" ||
        { echo "upgrade.sh: there is no revision $from here: give a tag or a commit, as git log shows them" >&2; exit 2; }
    binary="$target/upgrade/bellwether-$commit"
    if [ ! -x "$binary" ]; then
        folder="$(mktemp -d)"
        trap 'git -C "$root" worktree remove --force "$folder/tree" >/dev/null 2>&1; rm -rf "$folder"' EXIT
        git -C "$root" worktree add --quiet --detach "$folder/tree" "$commit"
        echo "Building $from"
        # In a folder of its own: cargo takes crates of the same name and version in two trees for the same, and mixes them up.
        CARGO_TARGET_DIR="$target/upgrade/build" cargo build --quiet --release --locked --manifest-path "$folder/tree/Cargo.toml" -p bellwether-cli
        mkdir -p "$target/upgrade"
        cp "$target/upgrade/build/release/bellwether" "$binary.part"
        mv "$binary.part" "$binary"
    fi
fi
[ -x "$binary" ] || { echo "upgrade.sh: $binary is not a program" >&2; exit 2; }
[ "$build_only" = no ] || { realpath "$binary"; exit 0; }

selection=(--include-ignored guarantees::upgrade:: mqtt::backlogs::rolling_upgrade)

echo "Building this version"
cargo build --quiet --release --locked --manifest-path "$root/Cargo.toml" -p bellwether-cli
export BELLWETHER_OLD_BIN="$binary" BELLWETHER_BIN="$target/release/bellwether"
echo "From $("$binary" --version) to $("$BELLWETHER_BIN" --version), and back"
for ((run = 1; run <= runs; run++)); do
    cargo test --quiet --manifest-path "$root/Cargo.toml" -p bellwether-integration-tests --test suite -- "${selection[@]}"
done
