#!/usr/bin/env bash
# Draws a flame graph of the three brokers under one workload of ./compare.sh, by perf's software clock.
#
#   bench/profile.sh WORKLOAD [FILE.svg]      such as 1k, 50-queues, single; to target/bench/WORKLOAD-flames.svg unless told
#
# It needs perf, and the right to use it: root, or kernel.perf_event_paranoid at 1 or below. It installs inferno, which draws.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
if [ $# -lt 1 ] || [ $# -gt 2 ] || [[ "$1" == -* ]]; then
    sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
workload="$1"
picture="${2:-${CARGO_TARGET_DIR:-$here/../target}/bench/$workload-flames.svg}"

command -v perf >/dev/null || { echo "There is no perf: install it first (on Debian: apt-get install linux-perf)." >&2; exit 1; }
command -v inferno-flamegraph >/dev/null || cargo install inferno --locked

folder="$(mktemp --directory)"
CARGO_PROFILE_RELEASE_DEBUG=line-tables-only "$here/compare.sh" --systems bellwether --workloads "$workload" --rounds 1 --warm-up 8 --seconds 25 --results "$folder" >/dev/null &
comparison=$!
trap 'kill "$comparison" 2>/dev/null || true; wait; rm -rf "$folder"' EXIT

# Its own, and no others that run on this machine.
brokers() {
    local load
    load="$(pgrep -d, -P "$comparison")" && pgrep -d, -x -P "$load" bellwether
}
until brokers >/dev/null; do
    # It has said why.
    kill -0 "$comparison" 2>/dev/null || exit 1
    sleep 0.2
done
# Behind the warm-up and the declarations.
sleep 22
perf record --quiet --no-buildid-cache -e cpu-clock -F 499 --call-graph dwarf,16384 -p "$(brokers)" -o "$folder/perf.data" -- sleep 5
wait "$comparison"

# Leaves out the frames of the runtime that every stack begins with, and the modules before the name of a type.
short_names='
    s/ ([0-9]+)$/\t\1/
    s/;<?(std::(sys::thread|sys::backtrace|thread)|core::(ops|future)|tokio::runtime::(task|context|blocking|scheduler)|tokio_util::task|start_thread|[_GI]*clone3|\[unknown\])[^;\t]*//g
    s/([a-z0-9_]+::)+<impl ([^>;]+)>/\2/g
    s/([a-z0-9_]+::)+([A-Z])/\2/g
    s/::_?\{\{closure\}\}|bellwether_//g
    s/\t/ /'
# A picture that any page can show: it runs no script.
mkdir -p "$(dirname "$picture")"
perf script --no-inline -i "$folder/perf.data" | inferno-collapse-perf --quiet \
    | sed -E "$short_names" \
    | inferno-flamegraph --title "Three brokers, workload $workload" --width 1400 --minwidth 0.4 --deterministic --no-javascript \
    | sed 's/ onload="init(evt)"//' >"$picture"
echo "$picture"
