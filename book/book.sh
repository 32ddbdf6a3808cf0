#!/usr/bin/env bash
# Builds the manual with mdBook, into target/book. It needs Python 3. If mdBook 0.5 is not on the
# PATH, it installs that into target/tools: with micromamba, or else with cargo.
#
#   book/book.sh [serve [FLAG...]]   build it, and serve it at http://localhost:3000; the flags go
#                                    to `mdbook serve`, such as --port 8000 or --open
#   book/book.sh build               build it, and check its links
#   book/book.sh test                the same, then test the search and the diagrams in Chromium
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=0.5.2
target="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
tools="$target/tools/mdbook"
output="$target/book"
PATH="$tools/bin:$PATH"

install_mdbook() {
    # The preprocessor's input changes between minor versions.
    [[ "$(mdbook --version 2>/dev/null)" != "mdbook v${version%.*}."* ]] || return 0
    echo "Installing mdBook $version into $tools"
    rm -rf "$tools"
    if command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$tools" --channel conda-forge "mdbook=$version"
    else
        cargo install --locked --root "$tools" --version "$version" mdbook
    fi
    hash -r
}

build() {
    local warnings
    # mdBook only warns about a placeholder such as <name>, which a browser would hide as a tag.
    if ! warnings="$(MDBOOK_LOG=warn mdbook build book --dest-dir "$output" 2>&1)" ||
        [ -n "$warnings" ]; then
        echo "$warnings" >&2
        exit 1
    fi
    python3 book/check_links.py "$output"
    echo "The book is in $output, and has no broken link."
}

case "${1:-serve}" in
    serve)
        install_mdbook
        exec mdbook serve book --dest-dir "$output" "${@:2}"
        ;;
    build)
        install_mdbook
        build
        ;;
    test)
        install_mdbook
        build
        BOOK="$output" PYTHONPATH=integration-tests/end-to-end python3 book/test_book.py
        ;;
    --help | -h) sed -n '2,/^set /s/^# \{0,1\}//p' book/book.sh ;;
    *)
        echo "book.sh: unknown command $1; use serve, build or test." >&2
        exit 2
        ;;
esac
