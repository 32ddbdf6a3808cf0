#!/usr/bin/env bash
# Runs the tests of the HTTP API and the web UI against $BELLWETHER_BIN (default: the release
# build). Arguments go to unittest: a module such as test_sessions, or -k PATTERN.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
BELLWETHER_BIN="$(realpath "${BELLWETHER_BIN:-$target/release/bellwether}")"
export BELLWETHER_BIN
cd integration-tests/management

tools="$target/management-tools"
if ! cmp --silent requirements.txt "$tools/requirements.txt"; then
    echo "Installing requirements.txt with pip, into $tools"
    python3 -m venv --clear "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt "$tools/"
fi
PATH="$tools/bin:$PATH" exec python3 -m unittest "$@"
