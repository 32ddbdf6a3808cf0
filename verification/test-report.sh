#!/usr/bin/env bash
# The steps and the report of ./test.sh, which sources this file. A run keeps its state in the
# directory $TEST_RESULTS, so that steps in the background and the test runners can add to it:
#
#   steps        a line for each step: wall time, CPU time and name
#   times        a line for each test: seconds and name
#   failed/*     a script for each failure, which repeats it; its first line is "# NAME",
#                and the comments after it say why it failed
#   logs/        the logs of the brokers of failed tests

begin_report() {
    rm -rf "$TEST_RESULTS"
    mkdir -p "$TEST_RESULTS/failed" "$TEST_RESULTS/logs"
    touch "$TEST_RESULTS/steps" "$TEST_RESULTS/times"
    trap end_report EXIT
}

# step NAME COMMAND... The run goes on after a failure.
step() {
    required_step "$@" || true
}

# required_step NAME COMMAND... Fails with its command, so that the caller can skip what needs it.
required_step() {
    local name="$1" status=0 timing wall user system TIMEFORMAT='%0R %0U %0S'
    local -x TEST_STEP="$BASHPID-$RANDOM"
    timing="$TEST_RESULTS/timing-$TEST_STEP"
    shift
    printf '\n==> %s\n' "$name"
    # In a subshell, so that the CPU time of a background build that ends meanwhile does not count.
    (time "$@" 2>&3 3>&-) 3>&2 2>"$timing" || status=$?
    read -r wall user system < <(tail -n 1 "$timing")
    rm "$timing"
    if [ "$status" -ne 0 ]; then
        echo "==> FAILED: $name (after $wall s)" >&2
        compgen -G "$TEST_RESULTS/failed/$TEST_STEP-*" >/dev/null || record_step "$name" "$@"
        name="FAILED: $name"
    fi
    printf '%6d s %6d s  %s\n' "$wall" "$((user + system))" "$name" >>"$TEST_RESULTS/steps"
    return "$status"
}

skip() {
    printf '%17s  %s\n' skipped "$1" >>"$TEST_RESULTS/steps"
}

# record_step NAME COMMAND... For a step whose failure is not that of single tests.
record_step() {
    {
        echo "# $1"
        # shellcheck disable=SC2154 # test.sh sets `tests`.
        declare -p BELLWETHER_BIN RUST_TEST_THREADS tests 2>/dev/null || true
        printf '%q ' "${@:2}"
        echo
    } >"$TEST_RESULTS/failed/$TEST_STEP-step"
}

# Repeats the failures of the last run. Those that fail again are recorded again.
repeat_failures() {
    local earlier="$TEST_RESULTS.earlier" failure
    if ! compgen -G "$TEST_RESULTS/failed/*" >/dev/null; then
        echo "test.sh: the last run has left no failure to repeat."
        return
    fi
    # The logs of the first failure stay, because a flaky test may pass now.
    rm -rf "$earlier"
    mv "$TEST_RESULTS" "$earlier"
    begin_report
    for failure in "$earlier"/failed/*; do
        step "$(sed -n '1s/^# //p' "$failure")" run_record "$failure"
    done
    echo "The logs of the earlier failures are in $earlier/logs."
}

run_record() {
    local status=0
    # shellcheck disable=SC1090
    (source "$1") || status=$?
    if [ "$status" -ne 0 ] && ! compgen -G "$TEST_RESULTS/failed/$TEST_STEP-*" >/dev/null; then
        cp "$1" "$TEST_RESULTS/failed/$TEST_STEP-step"
    fi
    return "$status"
}

# Ends the steps that still run, prints the report, and fails if any step has.
end_report() {
    local status=$? job
    for job in $(jobs -p); do kill_tree "$job"; done
    printf '\n==> The steps: wall time, CPU time\n'
    cat "$TEST_RESULTS/steps"
    times >"$TEST_RESULTS/total"
    awk -F'[ms ]+' -v wall="$SECONDS" 'NR == 2 {
        printf "%6d s %6d s  in all\n", wall, ($1 + $3) * 60 + $2 + $4 }' "$TEST_RESULTS/total"
    if [ -s "$TEST_RESULTS/times" ]; then
        printf '\n==> The ten slowest tests\n'
        sort --reverse --numeric-sort "$TEST_RESULTS/times" |
            awk 'NR <= 10 { printf "%6d s  %s\n", $1, $2 }'
    fi
    compgen -G "$TEST_RESULTS/failed/*" >/dev/null || exit "$status"
    printf '\n==> FAILED\n'
    sed --separate --quiet '1s/^# /  /p; s/^# /      /p' "$TEST_RESULTS"/failed/*
    printf '\nThe logs of their brokers are in %s.\n' "$TEST_RESULTS/logs"
    echo "./test.sh --failed repeats these failures on the same binaries."
    exit 1
}

# A background job of a script ignores Ctrl-C.
kill_tree() {
    local children child
    children="$(pgrep --parent "$1" || true)"
    kill "$1" 2>/dev/null || true
    for child in $children; do kill_tree "$child"; done
}
