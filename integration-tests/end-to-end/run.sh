#!/usr/bin/env bash
# Runs the tests of the HTTP API and the web UI against $BELLWETHER_BIN (default: the release
# build). An argument is an area of tests/ such as mqtt, a module such as test_sessions, or one of
# its tests. `-k PATTERN` selects the tests whose names contain PATTERN.
# `--topologies --minutes 10` checks random topologies with new seeds instead, and `--ageing`
# looks for resources that keep rising. `--record-release` writes the fixture of what the binary
# stores, for test_releases, and `--screenshot` retakes the manual's picture of the web UI.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
BELLWETHER_BIN="$(realpath "${BELLWETHER_BIN:-$target/release/bellwether}")"
export BELLWETHER_BIN
cd integration-tests/end-to-end

tools="$target/management-tools"
if ! cmp --silent requirements.txt "$tools/requirements.txt"; then
    echo "Installing requirements.txt with pip, into $tools"
    python3 -m venv --clear "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt "$tools/"
fi
export PATH="$tools/bin:$PATH"

# Each package has a bundle for browsers, so its dependencies are not needed.
export BROWSER_PACKAGES="$target/browser-packages"
packages=(@stomp/stompjs@7.5.0 mqtt@5.18.1)
if [ "$(cat "$BROWSER_PACKAGES/versions" 2>/dev/null)" != "${packages[*]}" ]; then
    echo "Downloading with npm, into $BROWSER_PACKAGES: ${packages[*]}"
    rm -rf "$BROWSER_PACKAGES"
    mkdir -p "$BROWSER_PACKAGES"
    npm pack --pack-destination "$BROWSER_PACKAGES" --loglevel error "${packages[@]}" >/dev/null
    echo "${packages[*]}" >"$BROWSER_PACKAGES/versions"
fi

export NODE_PATH="$target/node-clients/node_modules"
clients=(rhea@3.0.5 debug@4.4.3 ms@2.1.3)
if [ "$(cat "$NODE_PATH/versions" 2>/dev/null)" != "${clients[*]}" ]; then
    echo "Installing with npm, into $NODE_PATH: ${clients[*]}"
    npm install --prefix "$target/node-clients" --ignore-scripts --no-audit --loglevel error \
        "${clients[@]}" >/dev/null
    echo "${clients[*]}" >"$NODE_PATH/versions"
fi

[ "${1:-}" != --topologies ] || exec python3 -m harness.topologies "${@:2}"
[ "${1:-}" != --ageing ] || exec python3 -m harness.ageing "${@:2}"
[ "${1:-}" != --record-release ] || exec python3 -m harness.releases
[ "${1:-}" != --screenshot ] || exec python3 -m harness.screenshot

# Prints each argument on a line, with unittest's names for an area or a module.
qualified() {
    local previous="" argument file
    for argument in "$@"; do
        if [ "$previous" != -k ] && [ -d "tests/$argument" ]; then
            printf '%s\n' "tests/$argument"/test_*.py | sed 's/\.py$//' | tr / .
        elif [ "$previous" != -k ] && file="$(compgen -G "tests/*/${argument%%.*}.py")"; then
            echo "${file%/*}/$argument" | tr / .
        else
            printf '%s\n' "$argument"
        fi
        previous="$argument"
    done
}

# Under ./test.sh, the runner also reports times and failures. A module that hangs is interrupted,
# and its traceback shows where.
run_tests() {
    local runner=unittest arguments
    [ -z "${TEST_RESULTS:-}" ] || runner=harness.runner
    mapfile -t arguments < <(qualified "$@")
    timeout --foreground --signal=INT --kill-after=30 "${TEST_TIME_LIMIT:-25m}" \
        python3 -m "$runner" "${arguments[@]}"
}
if [ $# -gt 0 ]; then
    run_tests "$@"
    exit
fi

# Prints a module's output in one piece, so that concurrent modules do not mix their lines.
run_module() {
    local output status=0
    output="$(mktemp)"
    run_tests "$1" >"$output" 2>&1 || status=1
    printf '%s\n%s\n\n' "$1" "$(cat "$output")"
    rm "$output"
    return "$status"
}
export -f qualified run_tests run_module

# The longest modules start first, so that none of them runs alone at the end.
longest=(test_web_ui test_rules test_topologies test_message_loss test_backups test_releases
    test_memory_limit test_tenant_storage test_backups_with_links test_web_ui_cluster test_sign_in
    test_links test_churn test_failover_page test_stream_migration test_full_tenants)
modules() {
    printf '%s\n' "${longest[@]}"
    basename --suffix=.py tests/*/test_*.py
}
# Each test class has its own cluster, and mostly waits.
modules | awk '!seen[$0]++' | {
    # ./test.sh sends SIGUSR1, at which xargs runs one more module at a time.
    [ -z "${TEST_RESULTS:-}" ] || echo "$BASHPID" >"$TEST_RESULTS/python-xargs.pid"
    exec xargs --max-procs="$(($(nproc) + 1))" -I MODULE bash -c 'run_module MODULE'
}
