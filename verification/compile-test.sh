#!/usr/bin/env bash
# The compiler wrapper of ./test.sh. It compiles test binaries without optimization, which a Cargo
# profile cannot express. They run once, and link the libraries that were optimized for the broker.
#
#   compile-test.sh RUSTC [ARGUMENT...]
set -euo pipefail

[[ " $* " == *" --test "* ]] || exec "$@"
case "$CARGO_CRATE_NAME" in
    # Their tests run thousands of crashes or histories, and save more time than optimizing takes.
    bellwether_journal | bellwether_model | bellwether_sim | bellwether_topics) exec "$@" ;;
    *) exec "$@" -C opt-level=0 ;;
esac
