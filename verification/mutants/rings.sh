# The rings that may notice a mutant: how each is built and run. Read by run.sh. One is named by what `cargo test` is told, behind ` -- ` by
# what the tests are told; `sim` is the simulator.

# The crates with tests that need nothing but a disk, from the inside out.
CRATES=(protocol tls net text log routing queue topics replication coordinator journal client telemetry shard config metadata cluster admission
    frontends-{common,gateway,topics,amqp,amqp10,mqtt,stomp,stream,links,native} broker cli fuzz-targets)

# Those of which the tests say little of what they are built of, and take long: tried only where they are changed themselves.
OUTSIDE=(cli fuzz-targets)

# Where the simulator begins. The first 400 histories from there on come by every guard that it can bring about.
SEED=1

# The crates in which files lie that are named on stdin: the names behind `bellwether-`.
crates_of() {
    local folder
    while IFS= read -r folder; do
        while [ "$folder" != . ]; do
            folder="$(dirname "$folder")"
            [ ! -e "$tree/$folder/Cargo.toml" ] || break
        done
        sed -n 's/^name = "bellwether-\(.*\)"$/\1/p' "$tree/$folder/Cargo.toml" | head -1
    done | sort -u
}

# The crates that are built of these, and themselves.
built_of() {
    local crate
    for crate in "$@"; do
        (cd "$tree" && "$cargo" tree --quiet --locked --workspace --invert "bellwether-$crate" --prefix none --format '{p}') 2>/dev/null
    done | sed -n 's/^bellwether-\([a-z0-9-]*\) .*/\1/p' | sort -u
}

# For a patch that names no ring: the tests of the crates that it touches, then of those that are built of them, then the simulator.
inside_out() {
    local touched seeing crate
    touched="$(named_in "$1" | crates_of)"
    # What lies in no crate, like the list of dependencies, concerns all.
    [ -n "$touched" ] || touched="$(printf '%s\n' "${CRATES[@]}")"
    # shellcheck disable=SC2086
    seeing="$(built_of $touched)"
    for crate in "${CRATES[@]}"; do
        ! grep -qxF "$crate" <<<"$touched" || echo "-p bellwether-$crate $(targets_of "$crate")"
    done
    for crate in "${CRATES[@]}"; do
        [[ " ${OUTSIDE[*]} " != *" $crate "* ]] || continue
        grep -qxF "$crate" <<<"$touched" || ! grep -qxF "$crate" <<<"$seeing" || echo "-p bellwether-$crate $(targets_of "$crate")"
    done
    ! grep -qxF sim <<<"$seeing" || echo sim
}

targets_of() {
    case "$1" in
        # Its other tests start processes.
        cli) echo --lib ;;
        *) echo --lib --tests ;;
    esac
}

# The programs of a ring: for each the folder to run it in, and the program. What is not built yet is built now. Two mutants may want it.
programs_of() {
    local built="$work/programs/${1%% -- *}"
    (
        flock 8
        [ -e "$built" ] || build "$1"
    ) 8>"$work/building" || return 1
    cat "$built"
}

# Builds rings, one a line, with one call for those that are tests: so the crates that they share are built once, with the same features.
build() {
    local tests ring
    mkdir -p "$work/programs"
    tests="$(sed '/^sim$/d;s/ -- .*//' <<<"$1" | sort -u)"
    if [ -n "$tests" ]; then
        call_cargo test --no-run $(sed 's/ --/\n--/g' <<<"$tests" | sort -u) || return 1
        while IFS= read -r ring; do
            # Of tests alone: the programs that they start are built, too.
            grep -E "$([ "$ring" = "$tests" ] || artifact "$ring")" "$work/build.json" | executable '"test":true}' >"$work/programs/$ring"
        done <<<"$tests"
    fi
    if grep -qx sim <<<"$1"; then
        call_cargo build --release -p bellwether-sim --bin sim-soak || return 1
        executable '"name":"sim-soak"' <"$work/build.json" >"$work/programs/sim"
    fi
}

call_cargo() {
    # Nobody looks at a backtrace here, and a mutant changes little: incremental builds of the release profile, too.
    (cd "$tree" && CARGO_TARGET_DIR="$work/target" CARGO_PROFILE_RELEASE_INCREMENTAL=true "$cargo" "$@" --locked --message-format=json-render-diagnostics) >"$work/build.json" 2>"$work/build.log" 8>&- 9>&-
}

what_cargo_said() { grep -A12 '^error' "$work/build.log" | head -30 >&2; }

# How cargo calls what belongs to a ring, when it has built several: `-p CRATE`, then `--test NAME`, `--lib`, or both kinds.
artifact() {
    sed -E 's/^-p ([^ ]+)/#\1@.*/;s/ --lib --tests$//;s/ --lib$/"kind":\\["lib"\\]/;s/ --test (.*)$/"kind":\\["test"\\].*"name":"\1"/' <<<"$1"
}

executable() { sed -n '/'"$1"'/s|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"executable":"\([^"]*\)".*|\1 \2|p'; }

# Some want all cores for themselves, until `run_ring` is over: the simulator, and tests that start processes.
make_room() {
    local manner=--shared
    case "$1" in sim | *bellwether-cli* | *bellwether-integration-tests*) manner=--exclusive ;; esac
    exec 6>"$work/cores"
    flock "$manner" 6
}

# Runs a ring that was built, for so many seconds at most. 0: it holds; 1: a test fell; 2: it did not come to an end; 3: it broke off, or there
# was nothing to run. What fell is in $fallen, and of the simulator in $again how to see it again.
run_ring() {
    local ring="$1" programs="$2" seconds="$3"
    fallen="" again=""
    [ -n "$programs" ] || return 3
    if [ "$ring" = sim ]; then simulate "${programs#* }" "$seconds"; else run_tests "$ring" "$programs" "$seconds"; fi
}

run_tests() {
    local ring="$1" programs="$2" until=$((SECONDS + $3)) log="$work/logs/${MUTANT:-none.$BASHPID}" folder program tests=() pid status
    [ "$ring" = "${ring#* -- }" ] || read -r -a tests <<<"${ring#* -- }"
    : >"$log"
    while read -r folder program; do
        [ "$SECONDS" -lt "$until" ] || return 2
        (cd "$folder" && exec timeout --kill-after=5 "$((until - SECONDS))" "$program" "${tests[@]}") >>"$log" 2>&1 6>&- 9>&- &
        pid=$! status=0
        # The first that falls is enough.
        while kill -0 "$pid" 2>/dev/null && ! grep -q '^test .* FAILED$' "$log"; do sleep 0.1; done
        kill "$pid" 2>/dev/null || true
        wait "$pid" || status=$?
        fallen="$(sed -n 's/^test \(.*\) \.\.\. FAILED$/\1/p' "$log" | head -1)"
        [ -z "$fallen" ] || return 1
        case "$status" in
            0) ;;
            124 | 137) return 2 ;;
            *) if grep -q '^test result: FAILED' "$log"; then return 1; fi; return 3 ;;
        esac
    done <<<"$programs"
    grep -q '^test result: ok. [1-9]' "$log" || return 3
}

# Plain brokers and whole ones side by side, as many of each as there are pairs of cores, each from a seed of its own.
simulate() {
    local program="$1" seconds="$2" lane kind ended status=0
    local -A running=()
    rm -f "$work"/sim.*.log
    for ((lane = 0; lane * 2 < $(nproc); lane++)); do
        for kind in plain whole; do
            # shellcheck disable=SC2046
            timeout --kill-after=5 "$((seconds + 30))" "$program" $([ "$kind" = plain ] || echo --whole) --seed "$((SEED + lane * 1000000))" --seconds "$seconds" --story-lines 60 >"$work/sim.$kind.$lane.log" 2>&1 6>&- 9>&- &
            running[$!]="$kind"
        done
    done
    while [ "${#running[@]}" -gt 0 ] && [ "$status" = 0 ]; do
        wait -n -p ended "${!running[@]}" || status=$?
        unset "running[$ended]"
    done
    # One is enough.
    for ended in "${!running[@]}"; do
        kill "$ended" 2>/dev/null || true
        wait "$ended" || true
    done
    case "$status" in
        0) return 0 ;;
        124 | 137) return 2 ;;
    esac
    again="$(sed -n 's/^again: sim-soak //p' "$work"/sim.*.log | head -1)"
    fallen="$(sed -n 's/^\(promise\|guarantee\) \([^:]*\) was [a-z]*: \(.*\)/\2: \3/p;s/^thread .* panicked at \(.*\):$/a panic at \1/p' "$work"/sim.*.log | head -1) ($again)"
    [ -n "$again" ] || return 3
    return 1
}
