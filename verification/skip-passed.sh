#!/usr/bin/env bash
# The test runner of `./test.sh --quick`. It skips a test binary that has passed since cargo last
# linked it, unless a file that tests may read at run time has changed.
set -euo pipefail
root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
binary="$1"
passed="$binary.passed"

changed_data() {
    find "$root" \( -name target -o -name .git -o -name node_modules \) -prune \
        -o -type f ! -name '*.rs' -newer "$passed" -print -quit
}

if [ "$passed" -nt "$binary" ] && [ -z "$(changed_data)" ]; then
    echo "skipped: unchanged since it passed"
    exit 0
fi
# The stamp has the time of the start, so that a file that is edited during the run counts as newer.
rm -f "$passed"
touch "$passed.new"
"$@"
mv "$passed.new" "$passed"
