#!/usr/bin/env bash
# Runs Bellwether's tests. Seeds are fixed, so a failure repeats; ./soak.sh tries new seeds. It
# needs Rust; integration-tests/install.sh installs the rest with apt-get.
#
#   ./test.sh              the short tier: the core, the codecs and the client, failovers on real
#                          ZooKeeper, chaos and the demo. It shares its build with `cargo demo`.
#   ./test.sh --all        formatting, lints, clippy and the checks of the manual, then the short
#                          tier, then all other tests. CI runs this.
#   ./test.sh --clippy     only clippy
#   ./test.sh --full       all of these with the release binary, and the upgrade from the previous
#                          release, model searches, benchmarks, rustdoc, doc tests, packages and
#                          the mutant check
#   ./test.sh --failed     the failures of the last run again, on that run's binaries
#   ./test.sh PATTERN      the Rust and Python tests whose names contain PATTERN, in an
#                          incremental build of only what they need
#
# A run goes on after a failure, and ends with the times of its steps and a list of all failures.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

if ! command -v cargo >/dev/null; then
    echo "test.sh: there is no cargo on the PATH. Install Rust first (rustup, stable), with the components rustfmt and clippy." >&2
    exit 1
fi

# Release 0.1.9.
previous_release=81939a52

# The short tier runs every test of these crates, and the named tests of the simulator and of
# integration-tests. --all leaves them out of its second part.
short_crates=(protocol coordinator client log options queue replication routing topics journal
    amqp amqp10 mqtt stomp stream)
short_simulations=(
    histories::regression_seeds_violate_no_guarantee
    full_broker::regression_seeds_violate_no_guarantee
)
short_process_tests=(
    guarantees::failover::killed_leader_loses_no_confirmed_message
    guarantees::recovery::explain_and_elections_report_a_failover_and_the_history_survives_a_restart
    guarantees::pull_and_redrive::restart_of_all_brokers_marks_the_delivered_messages_and_not_the_backlog
    amqp::failover::delivery_tags_stay_valid_across_a_failover
    amqp::v1_0::faults::links_do_not_notice_a_killed_leader
    mqtt::failover::clients_of_other_brokers_stay_connected_and_a_session_resumes_elsewhere
    stomp::messages_with_a_receipt_survive_a_killed_leader
    stream_protocol::clients_of_a_surviving_broker_notice_neither_a_failover_nor_a_bad_client
)

source verification/test-report.sh

zookeeper_is_there() {
    if [ ! -e /usr/share/java/zookeeper.jar ] || ! command -v java >/dev/null; then
        echo "ZooKeeper or Java is not there, and the tests against it are never skipped." >&2
        return 1
    fi
    java -version 2>&1 | head -1
    ls -l /usr/share/java/zookeeper.jar
}

# run_lane LANE [TEST ARGUMENT...]
run_lane() {
    "${tests[@]}" --config "target.'cfg(all())'.runner=['$PWD/verification/test-lane.sh','$1']" \
        -- "${@:2}"
}

# run_named LANE NAME... A test that was renamed must not drop out unnoticed.
run_named() {
    local name listed
    listed="$(run_lane "$1" --list 2>/dev/null)" || return
    for name in "${@:2}"; do
        grep --quiet --line-regexp --fixed-strings "$name: test" <<<"$listed" && continue
        echo "test.sh names the test $name, which does not exist." >&2
        return 1
    done
    run_lane "$1" --exact "${@:2}"
}

# The Python modules end last, so they get the CPU time of each lane that has ended.
add_python_worker() {
    local file="$TEST_RESULTS/python-xargs.pid"
    [ ! -e "$file" ] || pkill -USR1 --pidfile "$file" --exact xargs || true
}

# Process tests and Python modules spend most of their time waiting, so the other tests run beside
# them.
run_lanes() {
    local process_log="$TEST_RESULTS/process-tests.log" python_log="$TEST_RESULTS/python-tests.log"
    printf '\nThe process tests and the Python modules are printed when they end.\n'
    step "Process tests, beside the next three steps" \
        run_lane process --exact "${short_process_tests[@]/#/--skip=}" >"$process_log" 2>&1 &
    local process_lane=$!
    step "Python modules: third-party clients, HTTP API and web UI" \
        integration-tests/end-to-end/run.sh >"$python_log" 2>&1 &
    RUST_TEST_THREADS="$cores" step "The tests of the other crates" run_lane other
    RUST_TEST_THREADS="$cores" step "All other simulated histories" \
        run_lane simulator --exact "${short_simulations[@]/#/--skip=}"
    add_python_worker
    wait "$process_lane"
    add_python_worker
    wait
    cat "$python_log" "$process_log"
}

# run_ignored FILTER...
run_ignored() {
    run_lane all --ignored "$@"
}

lint_workflows() {
    local PATH="$PATH:$target/tools/actionlint/bin"
    if ! command -v actionlint >/dev/null; then
        micromamba create --yes --quiet --prefix "$target/tools/actionlint" --channel conda-forge \
            actionlint=1.7 || return
    fi
    actionlint
}

move_from_rabbitmq() {
    bench/install.sh "$target/tools" rabbitmq || return
    RABBITMQ_PREFIX="$target/tools/rabbitmq" integration-tests/end-to-end/run.sh \
        test_stream_migration test_login_service test_events
}

contract_on_zookeeper_3_9() {
    local jars
    jars="$(integration-tests/zookeeper-3.9.sh "$target/tools")" || return
    BELLWETHER_ZOOKEEPER_CLASSPATH="$jars" run_lane all coordinator_contract:: guarantees::login::
}

upgrade_from_previous_release() {
    local old
    old="$(integration-tests/upgrade.sh --from "$previous_release" --build-only | tail -n 1)" || return
    BELLWETHER_OLD_BIN="$old" run_lane all --include-ignored guarantees::upgrade:: \
        mqtt::backlogs::rolling_upgrade
}

light=(--locked --profile light --no-default-features)
# Every call selects the same packages, so that cargo builds each library once.
light_tests=(cargo test "${light[@]}" --no-fail-fast --quiet
    "${short_crates[@]/#/--package=bellwether-}"
    --package=bellwether-sim --package=bellwether-integration-tests)

light_build() {
    required_step "Light build, shared with cargo demo" cargo build "${light[@]}" --features light &&
        required_step "Test build" "${light_tests[@]}" --tests --no-run
}

# build_in_background COMMAND... It uses the CPU time that the steps in the foreground leave.
build_in_background() {
    (
        renice --priority 19 --pid "$BASHPID" >/dev/null
        "$@"
    ) >"$TEST_RESULTS/build.log" 2>&1 &
    background_build=$!
}

# Every later step needs the build, so its failure ends the run.
await_build() {
    local status=0
    wait "$background_build" || status=$?
    cat "$TEST_RESULTS/build.log"
    return "$status"
}

# The tests that compare the manual, the help texts and the alert rules with the code.
check_documents() {
    local tests=("${light_tests[@]}" --package=bellwether-cli --lib)
    book/command_reference.py --check "$BELLWETHER_BIN" || return
    "$BELLWETHER_BIN" serve --print-metrics | diff - docs/reference/metrics.md || return
    run_lane all documentation:: deployment:: help:: settings::docs::
}

short_tier() {
    local tests=("${light_tests[@]}" --tests)
    step "ZooKeeper is installed" zookeeper_is_there
    RUST_TEST_THREADS="$cores" step "The core, the protocol, the coordinator, the client and the codecs" run_lane other
    step "Simulated histories" run_named simulator "${short_simulations[@]}"
    # Unoptimized brokers need a core for each cluster.
    RUST_TEST_THREADS="$cores" step "Elections, restarts and a failover with each protocol, on ZooKeeper" \
        run_named process "${short_process_tests[@]}"
    step "Chaos at a small load" timeout --foreground 15m \
        "$target/light/chaos" --small --seed 2 --minutes 0.3 --faults kill,pause,term,zk-kill
    step "Demo" cargo demo --json
}

# Prints the packages that have a function or a module whose name contains the pattern's last part.
packages_matching() {
    local name="${1%::}" file
    grep --recursive --files-with-matches --include='*.rs' --exclude-dir=target \
        --extended-regexp "(fn|mod) \w*${name##*::}" . | while read -r file; do
        until [ -f "${file%/*}/Cargo.toml" ]; do file="${file%/*}"; done
        # The fuzzers are a workspace of their own.
        grep --quiet '^\[workspace\]' "${file%/*}/Cargo.toml" ||
            sed -n 's/^name = "\(.*\)"/--package=\1/p' "${file%/*}/Cargo.toml" | head -n 1
    done | sort --unique
}

# Prints the Python modules whose own name, or that of a class or a test, contains the pattern.
python_modules_matching() {
    local file
    for file in integration-tests/end-to-end/tests/*/test_*.py; do
        if [[ "${file#*/end-to-end/tests/}" == *"$1"*.py ]] ||
            grep --only-matching --extended-regexp '^ +def test\w*|^class \w+' "$file" |
            awk -v name="$1" 'index($2, name) { found = 1 } END { exit !found }'; then
            basename --suffix=.py "$file"
        fi
    done
}

matching_tests() {
    local packages modules status=0
    mapfile -t packages < <(packages_matching "$1")
    mapfile -t modules < <(python_modules_matching "$1")
    if [ "${#packages[@]}" -eq 0 ] && [ "${#modules[@]}" -eq 0 ]; then
        echo "test.sh: no test or module has a name that contains $1." >&2
        exit 2
    fi
    if [ "${#modules[@]}" -gt 0 ]; then
        integration-tests/install.sh
    fi
    if [ "${#modules[@]}" -gt 0 ] || [[ " ${packages[*]} " == *=bellwether-integration-tests\ * ]]; then
        integration-tests/install.sh --minimal
        cargo build --locked --profile test
        export BELLWETHER_BIN="$target/debug/bellwether"
    fi
    if [ "${#packages[@]}" -gt 0 ]; then
        cargo test --locked --no-fail-fast --tests "${packages[@]}" -- "$@" || status=$?
    fi
    if [ "${#modules[@]}" -gt 0 ]; then
        integration-tests/end-to-end/run.sh -k "$1" "${modules[@]}" || status=$?
    fi
    exit "$status"
}

tier=short
case "${1:-}" in
    "") ;;
    --all | --clippy | --full | --failed) tier="${1#--}"; shift ;;
    --help | -h) sed -n '2,/^set /s/^# \{0,1\}//p' test.sh; exit 0 ;;
    -*) echo "test.sh: unknown option $1; use --all, --clippy, --full, --failed or a test name pattern." >&2; exit 2 ;;
    *) tier=pattern ;;
esac
if [ "$tier" != pattern ] && [ $# -gt 0 ]; then
    echo "test.sh: --$tier takes no pattern; use ./test.sh $1." >&2
    exit 2
fi

target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
# Your own broker settings must not reach the tests.
for name in $(compgen -e | grep '^BELLWETHER_' || true); do
    [[ "$tier" == pattern && "$name" == *_SEEDS ]] || unset "$name"
done

# Process tests spend most of their time waiting, so more tests run at once than there are cores.
cores="$(getconf _NPROCESSORS_ONLN)"
export RUST_TEST_THREADS="${RUST_TEST_THREADS:-$((cores + 2))}"

# Calls select the workspace, so that cargo builds each library with one set of features.
workspace=(--workspace --locked)
# In the profile of the optimized test build, which then reuses the C libraries and the macros.
clippy=(cargo clippy "${workspace[@]}" --profile checked --all-targets -- -D warnings)
case "$tier" in
    clippy) exec "${clippy[@]}" ;;
    pattern) matching_tests "$@" ;;
esac

export TEST_RESULTS="$target/test-results"
if [ "$tier" = failed ]; then
    repeat_failures
    exit
fi
begin_report
export BELLWETHER_BIN="$target/light/bellwether"
if [ "$tier" = short ]; then
    required_step "Install ZooKeeper" integration-tests/install.sh --minimal
    light_build || exit
    short_tier
    echo
    echo "That was the short tier. ./test.sh --all adds the tests of the broker's other crates, the"
    echo "CLI, the HTTP API, the web UI and the deployment files, and all other faults and seeds."
    exit
fi

# The model checker and the mutant tool share no code with the broker, and have their own step.
packages=("${workspace[@]}" --exclude bellwether-model --exclude bellwether-weave)
tools=(cargo test --locked --no-fail-fast -p bellwether-model -p bellwether-weave)
[ "$tier" = full ] || packages+=(--exclude bellwether-bench --exclude bellwether-instructions)
wrapper="build.rustc-wrapper='$PWD/verification/compile-test.sh'"
tests=(cargo test "${packages[@]}" "${short_crates[@]/#/--exclude=bellwether-}" --no-fail-fast --tests
    --profile checked --config "$wrapper" --quiet)

required_step "Install what the tests need" integration-tests/install.sh
build_in_background light_build
step "Formatting" cargo fmt --all --check
step "Script lints" verification/lint-scripts.sh
if command -v actionlint >/dev/null || command -v micromamba >/dev/null; then
    step "Workflow lints" lint_workflows
else
    skip "Workflow lints: they need actionlint or micromamba"
fi
step "The book: links, search and diagrams" book/book.sh test
step "The links of the Debian package's manual" deploy/package.sh --links
step "Clippy" "${clippy[@]}"
await_build

build_in_background required_step "Optimized test build" "${tests[@]}" --no-run
step "Help texts, references and alert rules" check_documents
short_tier
await_build

# Process tests start the binary of the test build, so that the workspace is not compiled again.
export BELLWETHER_BIN="$target/checked/bellwether"
if [ "$tier" = full ]; then
    required_step "Release build" cargo build --release --locked -p bellwether-cli
    BELLWETHER_BIN="$target/release/bellwether"
fi
run_lanes
[ "$tier" != full ] || step "Model searches and the mutant tool" "${tools[@]}"
if command -v systemd-analyze >/dev/null; then
    step "The systemd unit" run_ignored deployment::systemd_
else
    skip "The systemd unit: systemd-analyze is not installed"
fi
if [ "$tier" = full ]; then
    step "Upgrade from the previous release" upgrade_from_previous_release
    step "Trimming a topic log, and wills in a long outage" run_ignored \
        mqtt::topic_log:: mqtt::wills::
    step "MQTT backlogs of gigabytes" run_ignored mqtt::backlogs::three
    step "A day of history" env SLOW_TESTS=1 integration-tests/end-to-end/run.sh test_day_history
    step "Ageing" env SLOW_TESTS=1 integration-tests/end-to-end/run.sh test_ageing
    step "Tasks after churn" env SLOW_TESTS=1 integration-tests/end-to-end/run.sh test_churn
    if command -v micromamba >/dev/null; then
        step "Moving from a real RabbitMQ" move_from_rabbitmq
        step "ZooKeeper 3.9" contract_on_zookeeper_3_9
    else
        skip "Moving from a real RabbitMQ, and ZooKeeper 3.9: they need micromamba"
    fi
else
    skip "Upgrade from the previous release: only with --full"
fi
if integration-tests/image/run.sh --supported; then
    step "The image's entry point" integration-tests/image/run.sh
else
    skip "The image's entry point: it needs root, namespaces and overlayfs"
fi
if integration-tests/helm/run.sh render --supported; then
    step "Rendering the Helm chart" integration-tests/helm/run.sh render
else
    skip "Rendering the Helm chart: it needs helm or micromamba"
fi
if [ "$tier" != full ]; then
    skip "Installing the Helm chart: only with --full"
elif integration-tests/helm/run.sh cluster --supported; then
    step "Installing the Helm chart" integration-tests/helm/run.sh cluster
else
    skip "Installing the Helm chart: it needs root, and Kubernetes' programs or micromamba"
fi
step "Chaos at the full load" timeout --foreground 15m \
    "$target/checked/chaos" --seed 1 --minutes 0.3 --faults kill,pause,term,zk-kill
if [ "$tier" = full ]; then
    step "Rustdoc" env RUSTDOCFLAGS="-D warnings" cargo doc "${workspace[@]}" --no-deps --quiet
    step "Doc tests" cargo test "${packages[@]}" --doc --profile checked --config "$wrapper"
    step "Demo with the release binary" "$BELLWETHER_BIN" demo --json
    step "Packaged client" verification/packaged-client.sh
    step "Debian package" deploy/package.sh --no-build --fast
    step "Instruction counts" bench/instructions.sh
    step "Mutant headers and guards" verification/mutants/run.sh --check
    step "Every mutant compiles" verification/mutants/run.sh --compile
    step "Clippy on optional features" cargo clippy "${workspace[@]}" --all-features -- -D warnings
    step "Clippy on the light build" cargo clippy --locked --no-default-features -- -D warnings
fi
