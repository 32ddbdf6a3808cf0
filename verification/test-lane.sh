#!/usr/bin/env bash
# The test runner of ./test.sh, which runs the tests in lanes. It runs a test binary only if the
# binary belongs to the given lane. Selecting packages instead would change their features, and
# cargo would build them again.
#
# The binary gets a time limit. Its times and failures go to $TEST_RESULTS: see test-report.sh.
#
#   test-lane.sh process|simulator|other|all BINARY [ARGUMENT...]
set -euo pipefail

# It only ends a hang. All process tests are one binary, which can need 30 minutes on two slow cores.
time_limit="${TEST_TIME_LIMIT:-45m}"

case "$CARGO_PKG_NAME" in
    bellwether-integration-tests) lane=process ;;
    bellwether-sim) lane=simulator ;;
    *) lane=other ;;
esac
[[ "$1" == "$lane" || "$1" == all ]] || exit 0
binary="$2"
shift 2
[[ " $* " != *" --list "* ]] || exec "$binary" "$@"

# Prints the start of a test's panic as comments. The logs of its brokers may bury it in the output.
reason() {
    awk -v start="---- $1 stdout ----" '
        /^---- .* stdout ----$/ { is_own = $0 == start }
        /^(====|failures:)/ { is_own = 0 }
        is_own && / panicked at / { has_panicked = 1 }
        is_own && has_panicked && NF && shown++ < 20 { print "# " substr($0, 1, 400) }' "$output"
}

# record NAME ARGUMENT...
record() {
    {
        echo "# $1"
        reason "${1#*::}"
        printf 'cd %q\n' "$PWD"
        declare -p CARGO CARGO_MANIFEST_DIR CARGO_PKG_NAME LD_LIBRARY_PATH RUST_TEST_THREADS \
            BELLWETHER_BIN BELLWETHER_OLD_BIN 2>/dev/null || true
        printf '%q ' "$0" all "$binary" "${@:2}"
        echo
    } >"$(mktemp "$TEST_RESULTS/failed/$TEST_STEP-XXXXXX")"
}

# cargo passes its --quiet on, with which the binary would name no test.
arguments=()
for argument in "$@"; do
    [ "$argument" = --quiet ] || arguments+=("$argument")
done

output="$(mktemp "$TEST_RESULTS/output-XXXXXX")"
trap 'rm "$output"' EXIT
logs="$(mktemp --directory "$TEST_RESULTS/logs/$CARGO_PKG_NAME-XXXXXX")"
status=0
# The variable lets a stable test binary accept --report-time.
RUSTC_BOOTSTRAP=libtest TEST_LOGS="$logs" timeout --foreground --kill-after=30 "$time_limit" \
    "$binary" -Z unstable-options --report-time "${arguments[@]}" >"$output" 2>&1 || status=$?

grep --invert-match --extended-regexp '^test .* \.\.\. ok <|^$' "$output" || true
awk -v package="$CARGO_PKG_NAME" '/^test .* <[0-9.]+s>$/ {
    print substr($NF, 2) + 0, package "::" $2 }' "$output" >>"$TEST_RESULTS/times"
awk '/^test .* \.\.\. ok </ { print $2 }' "$output" | while read -r passed; do
    [ ! -d "$logs/$passed" ] || rm -r "${logs:?}/$passed"
done
mapfile -t failed < <(awk '/^test .* \.\.\. FAILED/ { print $2 }' "$output")
has_ended=no
grep --quiet '^test result: ' "$output" && has_ended=yes

if [ "$status" -eq 0 ]; then
    rm -r "$logs"
    exit 0
fi
for name in "${failed[@]}"; do
    record "$CARGO_PKG_NAME::$name" --include-ignored --exact "$name"
done
if [ "$has_ended" = no ] || [ "${#failed[@]}" -eq 0 ]; then
    how="ended with status $status"
    [ "$status" -ne 124 ] || how="did not end within $time_limit"
    echo "$binary $how." >&2
    record "$CARGO_PKG_NAME: ${binary##*/} $how" "${arguments[@]}"
fi
exit "$status"
