#!/usr/bin/env bash
# Runs the image's entry command with $BELLWETHER_BIN (default: the release build), without a
# container engine. It needs root or sudo for its own mount, network and process namespaces;
# `--supported` only tests for them. Other arguments go to unittest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

isolated=(unshare --mount --net --pid --fork --kill-child --mount-proc)
[ "$(id -u)" -eq 0 ] || isolated=(sudo --non-interactive "${isolated[@]}")
[ "${1:-}" != --supported ] || exec "${isolated[@]}" grep -qw overlay /proc/filesystems

binary="$(realpath "${BELLWETHER_BIN:-${CARGO_TARGET_DIR:-target}/release/bellwether}")"
cd integration-tests/image
# Debian's interpreter has pika.
exec "${isolated[@]}" env BELLWETHER_BIN="$binary" /usr/bin/python3 -B -m unittest "$@"
