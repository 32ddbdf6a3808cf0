#!/usr/bin/env bash
# Measures a queue that remembers a million deduplication keys: its rate beside a plain queue's, and
# its leader's memory per key. Fails below 0.7 of the plain rate, or above 64 bytes a key.
#
#   bench/deduplication.sh target/release/bellwether [FLAGS OF `bellwether bench`]
#
# KEYS, ROUNDS and PORT change the defaults. The three brokers use nine ports from PORT on.
set -euo pipefail
binary="${1:?usage: deduplication.sh BINARY [FLAGS]}"
shift
keys="${KEYS:-1000000}"
port="${PORT:-7600}"
work="$(mktemp -d)"
trap 'jobs -p | xargs -r kill || true; wait; rm -rf "$work"' EXIT

"$binary" dev --base-port "$port" --amqp-base-port 0 --http-base-port 0 --data "$work/data" \
    --json </dev/null >"$work/ready" 2>"$work/log" &
until [[ -s "$work/ready" ]]; do
    kill -0 $! || { cat "$work/log" >&2; exit 1; }
    sleep 0.1
done

sample_memory() {
    while sleep 1; do
        curl --silent --show-error --noproxy '*' \
            "http://127.0.0.1:[$((port + 6))-$((port + 8))]/metrics" |
            awk '/^bellwether_memory_pool_bytes.*producer_tables/ { print $2 }' ||
            echo "a memory sample failed" >&2
    done
}

# The second half of a run has a full window, so each message also evicts a key.
rate() {
    "$binary" bench --connect "127.0.0.1:$port" --count $((2 * keys)) --json "$@" |
        sed -n 's/.*"messages_per_second": *\([0-9]*\).*/\1/p'
}

median() {
    sort -n "$1" | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'
}

sample_memory >"$work/memory" &
for _ in $(seq "${ROUNDS:-3}"); do
    rate "$@" >>"$work/plain"
    rate --keys "$keys" "$@" >>"$work/keyed"
done

[[ -s "$work/memory" ]] || echo "the run ended without a memory sample; raise KEYS" >&2
peak="$(sort -n "$work/memory" | tail -n 1)"
plain="$(median "$work/plain")"
keyed="$(median "$work/keyed")"
percent=$((100 * keyed / plain))
bytes=$((${peak:-0} / keys))
echo "plain: $plain messages/s; with $keys keys: $keyed messages/s ($percent%), $bytes bytes a key"
((percent >= 70 && bytes > 0 && bytes <= 64))
