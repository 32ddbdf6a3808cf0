#!/usr/bin/env bash
# Mutation testing: removes one safety check at a time and expects a test to fail. Each
# GROUP/NAME.patch beside this script is one mutant; README.md describes the format.
#
#   run.sh                all mutants
#   run.sh NAME|GROUP...  only these; a name may contain *
#   run.sh PATH...        your own patch, or a directory of patches; no header is needed
#   --check               only check headers, that patches apply and that each guard has a mutant
#   --compile             only check that each patch applies and each mutant compiles
#   --list                list the mutants
#   --guards              list the named guards (guard.rs) and their mutants
#   --tests ARGS          run these `cargo test` arguments instead of the header's, or `sim` for
#                         the simulator (alias: --ring)
#   --seconds N           time limit for each mutant's tests, without compilation (default 120)
#
# Exit status: 0 if a test failed for every mutant, 1 if a mutant survived, 2 if there is no
# verdict: a patch does not apply or compile, or a test hangs or also fails without the mutant.
#
# All builds use a copy of the tree in MUTANTS_DIR (default target/mutants). CARGO names the cargo
# binary.
set -euo pipefail

here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
root="$(cd "$here/../.." && pwd)"
work="${MUTANTS_DIR:-${CARGO_TARGET_DIR:-$root/target}/mutants}"
cargo="${CARGO:-cargo}"
guards=("$root"/broker/{core/replication/src,core/queue/src,shard/src/shard}/guard.rs)
# shellcheck source=verification/mutants/tree.sh
source "$here/tree.sh"
# shellcheck source=verification/mutants/rings.sh
source "$here/rings.sh"
# shellcheck source=verification/mutants/weave.sh
source "$here/weave.sh"

die() { echo "run.sh: $*" >&2; exit 2; }

# The value of a line `Word: …` in a patch's header. There may be several rings, the inner ones first, and several names.
# `Promise` and `Ring` are accepted as aliases of `Guarantee` and `Tests`.
says() { sed -n "/^diff /q;/^--- /q;s/^Promise: /Guarantee: /;s/^Ring: /Tests: /;s/^$2: //p" "$1"; }

called() { local name="${1##*/}"; echo "${name%.*}"; }

check_one() {
    local patch="$1" name word
    name="$(called "$patch")"
    for word in Guard Guarantee History Tests; do
        [ -n "$(says "$patch" "$word")" ] || { echo "$name: its header has no line \"$word: …\"" >&2; return 1; }
    done
    for word in $(says "$patch" Name); do
        grep -qsE "^    $word: " "${guards[@]}" || { echo "$name: no guard has the name $word" >&2; return 1; }
    done
    (cd "$root" && apply "$patch" --check) || { echo "$name: does not apply any more; run carry.py, or recreate the patch" >&2; return 1; }
}

list() {
    local patch
    for patch in "${patches[@]}"; do
        printf '%-12s %-48s %-8s %s\n' "$(basename "${patch%/*}")" "$(called "$patch")" "$(says "$patch" Guarantee)" "$(says "$patch" Guard)"
    done
}

# The guards that have a name: each with the mutants that take it away and its rule, between tabs. Without a mutant: "second line", and why;
# or "-".
named_guards() {
    local name rule named why
    while IFS=$'\t' read -r name rule; do
        named="$({ grep -lx "Name: $name" "$here"/*/*.patch || true; } | sed 's|.*/||;s|\.patch$||' | paste -sd' ')"
        why="$(sed -n "s/^$name: //p" "$here/second-lines")"
        [ -n "$named" ] || [ -z "$why" ] || { named="second line"; rule="$rule: $why"; }
        printf '%s\t%s\t%s\n' "$name" "${named:--}" "$rule"
    done < <(sed -z 's/\\\n *//g' "${guards[@]}" | sed -nE 's/^    ([A-Z][A-Za-z]+): "(.*)",$/\1\t\2/p')
}

list_guards() {
    local name named rule
    while IFS=$'\t' read -r name named rule; do
        printf '%-32s %-48s %s\n' "$name" "$named" "$rule"
    done < <(named_guards)
}

# Each has a mutant, or there is a reason why it has none.
check_guards() {
    local forgotten
    forgotten="$(named_guards | sed -nE 's/^([^\t]*)\t-\t.*/\1/p' | paste -sd' ')"
    [ -z "$forgotten" ] || { echo "no mutant takes these guards away: $forgotten. Write one for each, or say in verification/mutants/second-lines which rule holds first" >&2; return 1; }
}

# Whether what fell holds without any mutant: of a test that falls by itself nobody could say that it noticed one. Of the simulator it is the
# very history that the mutant did not survive.
holds_alone() (
    ring="$1" test="$2" again="$3"
    export MUTANT=""
    programs="$(programs_of "$ring")" || return 1
    # shellcheck disable=SC2086
    [ "$ring" != sim ] || { "${programs#* }" $again >"$work/logs/again" 2>&1; return; }
    # Of one that broke its program off the name is not known.
    [ -z "$test" ] || ring="${ring%% -- *} -- --exact $test"
    run_ring "$ring" "$programs" "$seconds"
)

row() { printf '%-48s %-12s %6s  %s\n' "$@"; }

# Runs the rings of a mutant that is built; prints its row. 0: a test fell; 1: it lives; 2: it cannot be told.
try() {
    local name="$1" ring programs began status spent=0 verdict=LIVES by="" noticed="" test=""
    export MUTANT="$name"
    # shellcheck disable=SC2046
    trap 'kill $(jobs -p) 2>/dev/null; exit 143' TERM
    while IFS= read -r ring; do
        if ! programs="$(programs_of "$ring")"; then
            what_cargo_said
            verdict="NO BUILD" by="$ring"
            break
        fi
        make_room "$ring"
        began="$(date +%s%N)" status=0
        run_ring "$ring" "$programs" "$((seconds - spent / 1000))" || status=$?
        spent=$((spent + ($(date +%s%N) - began) / 1000000))
        case "$status" in
            0) by="$ring" ;;
            1) noticed="${ring%% -- *}: ${fallen:-a test}" test="$fallen"; break ;;
            2) verdict="HANGS" by="$ring" ;;
            3) verdict="BROKE OFF" by="$ring" ;;
        esac
        [ "$((spent / 1000))" -lt "$seconds" ] || break
    done <<<"${rings[$name]}"
    if [ -n "$noticed" ]; then
        verdict=killed by="$noticed"
        [ -z "${alone[$name]+there}" ] || put_in_place
        holds_alone "$ring" "$test" "$again" || verdict="FALLS ALONE"
    elif [ "$verdict" = LIVES ]; then
        by="no test fell, up to: $by"
    fi
    row "$name" "$verdict" "$((spent / 1000)).$((spent / 100 % 10))" "$by"
    case "$verdict" in killed) return 0 ;; LIVES) return 1 ;; *) return 2 ;; esac
}

# One that is not in the common tree.
try_alone() {
    local patch="$1"
    put_in_place
    if ! (cd "$tree" && apply "$patch"); then
        row "$(called "$patch")" "NO PATCH" "" "it does not apply: it has to be a diff against this state of the tree, with paths from its root"
        return 2
    fi
    try "$(called "$patch")"
}

# The copy as the tree is, without any mutant.
put_in_place() {
    restore
    rm -rf "$work/programs"
}

# Waits for a mutant that is being tried, and notes what came of it.
take_in() {
    local ended status=0
    wait -n -p ended "${!running[@]}" || status=$?
    case "$status" in 0) ;; 1) lived+=("${running[$ended]}") ;; *) untold+=("${running[$ended]}") ;; esac
    unset "running[$ended]"
}

# Type-checks the woven tree, then each mutant that cannot be woven. Every check selects the same
# packages, so that cargo resolves the same features and checks the dependencies only once.
compile_all() {
    local patch name packages broken=()
    restore
    mapfile -t packages < <(for patch in "${patches[@]}"; do named_in "$patch"; done | sort -u | crates_of | sed 's/^/--package=bellwether-/')
    [ "${#packages[@]}" -gt 0 ] || packages=(--workspace)
    weave
    until call_cargo check --keep-going "${packages[@]}"; do
        exclude_blamed
        weave
    done
    for patch in "${patches[@]}"; do
        name="$(called "$patch")"
        [ -n "${alone[$name]+there}" ] || continue
        echo "$name is checked alone: ${alone[$name]}"
        restore
        if ! (cd "$tree" && apply "$patch"); then
            broken+=("$name")
        elif ! call_cargo check "${packages[@]}"; then
            what_cargo_said || true
            broken+=("$name")
        fi
    done
    [ "${#broken[@]}" = 0 ] || die "these mutants do not apply or do not compile: ${broken[*]}"
    echo "${#patches[@]} mutants: every patch applies and compiles"
}

rings_of() {
    if [ -n "$only" ]; then
        echo "$only"
    else
        says "$1" Tests | grep . || inside_out "$1"
    fi
}

mode=run only="" seconds=120 arguments=()
while [ $# -gt 0 ]; do
    case "$1" in
        --check | --compile | --list | --guards) mode="${1#--}" ;;
        --tests | --ring) only="${2:?$1 needs sim, or arguments for cargo test}"; shift ;;
        --seconds) seconds="${2:?--seconds wants a number}"; shift ;;
        --help | -h) sed -n '2,/^set /{/^set /!s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"; exit 0 ;;
        -*) die "there is no option $1; --help says what there is" ;;
        *) arguments+=("$1") ;;
    esac
    shift
done
[[ "$seconds" =~ ^[1-9][0-9]*$ ]] || die "--seconds wants a whole number of seconds, not \"$seconds\""
[ "${#arguments[@]}" -gt 0 ] || arguments=("*")
patches=()
shopt -s nullglob
for argument in "${arguments[@]}"; do
    # A group comes first, because `client` and `coordinator` are also directories in the root.
    found=("$here/$argument"/*.patch)
    if [ "${#found[@]}" -gt 0 ] && [[ "$argument" != *[./]* ]]; then
        :
    elif [ -d "$argument" ]; then
        found=("$(realpath "$argument")"/{,*/}*.{patch,diff})
        [ "${#found[@]}" -gt 0 ] || die "there is no .patch or .diff in $argument"
    elif [ -f "$argument" ]; then
        found=("$(realpath "$argument")")
    else
        # The [h] makes each word a glob, which expands to nothing if no such file exists.
        # shellcheck disable=SC2206
        found=("$here"/*/$argument.patc[h] "$here"/$argument.patc[h])
        [ "${#found[@]}" -gt 0 ] || die "no mutant, group, file or directory matches $argument; see --list"
    fi
    patches+=("${found[@]}")
done
mapfile -t patches < <(printf '%s\n' "${patches[@]}" | sort -u)

mkdir -p "$work"
case "$mode" in
    list) list; exit 0 ;;
    guards) list_guards; exit 0 ;;
    check)
        failed=0
        for patch in "${patches[@]}"; do check_one "$patch" || failed=1; done
        check_guards || failed=1
        [ "$failed" = 0 ] || die "not every patch applies, or not every guard has one"
        echo "${#patches[@]} mutants: every patch applies"
        exit 0
        ;;
esac

# Not what it starts: that may outlive it for a moment.
exec 9>"$work/lock"
flock -n 9 || die "another run is at work in $work"
take_snapshot
declare -A running=()
trap 'kill "${!running[@]}" 2>/dev/null || true' EXIT
trap 'exit 130' INT TERM
rm -rf "$work/programs" "$work/logs"
mkdir "$work/logs"
warm_up
take_apart
if [ "$mode" = compile ]; then
    compile_all
    exit 0
fi
build_together
for name in "${!alone[@]}"; do echo "$name is built alone: ${alone[$name]}"; done | sort

row mutant "" "s" "what noticed it"
lived=() untold=()
for patch in "${patches[@]}"; do
    name="$(called "$patch")"
    [ -z "${alone[$name]+there}" ] || continue
    [ "${#running[@]}" -lt "$(nproc)" ] || take_in
    try "$name" 9>&- &
    running[$!]="$name"
done
while [ "${#running[@]}" -gt 0 ]; do take_in; done
for patch in "${patches[@]}"; do
    [ -n "${alone[$(called "$patch")]+there}" ] || continue
    try_alone "$patch" 9>&- &
    running[$!]="$(called "$patch")"
    take_in
done
echo
[ "${#untold[@]}" = 0 ] || echo "cannot be told: ${untold[*]}"
[ "${#lived[@]}" = 0 ] || { echo "not killed: ${lived[*]}"; exit 1; }
[ "${#untold[@]}" = 0 ] || exit 2
echo "${#patches[@]} mutants, every one of them killed"
