#!/usr/bin/env bash
# The test runner of ./test.sh, which runs two lanes side by side. It runs a test binary only if
# the binary belongs to the given lane. Selecting packages instead would change their features, and
# cargo would build them again.
#
#   test-lane.sh process|other BINARY [ARGUMENT...]
set -euo pipefail

lane=other
[ "$CARGO_PKG_NAME" != bellwether-integration-tests ] || lane=process
[ "$lane" != "$1" ] || exec "${@:2}"
