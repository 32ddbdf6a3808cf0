#!/usr/bin/env python3
"""An mdBook preprocessor for pages whose links are written for the repository.

The book's root is docs/. This program gives the pages outside that directory a place in the book,
and points every link at its target's place. A link to a file that is not in the book leads to
$BOOK_SOURCE_URL/PATH, or becomes plain text if that variable is not set.
"""

import json
import os
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[1]
# The book has the contents in its sidebar, and this page in their place.
CONTENTS, FRONT_PAGE = "docs/SUMMARY.md", "docs/README.md"
# A code block, which stays as it is, or a link.
BLOCK_OR_LINK = re.compile(
    r"^ *```.*?^ *```|\[(?P<text>[^\[\]]*)\]\((?P<target>[^()\s]+)\)", re.DOTALL | re.MULTILINE
)

Chapter = dict[str, Any]


def main() -> None:
    # mdBook first asks whether a renderer is supported, and takes exit code 0 for a yes.
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    pages = {resolve(CONTENTS, page["path"]): page for page in chapters(book["items"])}
    places = {path: place_in_book(path) for path in pages}
    places[CONTENTS] = places[FRONT_PAGE]
    for path, page in pages.items():
        page["content"] = rewrite_links(page["content"], path, places)
        page["path"] = page["source_path"] = places[path]
    json.dump(book, sys.stdout)


def chapters(items: list[Any]) -> Iterator[Chapter]:
    """The chapters that have a file, at any depth."""
    for item in items:
        if isinstance(item, dict) and (chapter := item.get("Chapter")):
            if chapter["path"]:
                yield chapter
            yield from chapters(chapter["sub_items"])


def resolve(page: str, target: str) -> str:
    """The path in the repository to which a link on `page` leads."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


def place_in_book(path: str) -> str:
    if path == "README.md":
        return "index.md"
    if path == FRONT_PAGE:
        return "tasks.md"
    if path.startswith("docs/"):
        return path.removeprefix("docs/")
    return path.replace("/README.md", ".md").lower()


def rewrite_links(content: str, page: str, places: dict[str, str]) -> str:
    def rewrite(match: re.Match[str]) -> str:
        text, target = match["text"], match["target"]
        if target is None or target.startswith("#") or "://" in target:
            return match[0]
        file, separator, anchor = target.partition("#")
        path = resolve(page, file)
        if not (REPOSITORY / path).exists():
            sys.exit(f"{page} links to {path}, which does not exist.")
        if path in places or path.startswith("docs/"):
            place = places.get(path, place_in_book(path))
            relative = posixpath.relpath(place, posixpath.dirname(places[page]) or ".")
            return f"[{text}]({relative}{separator}{anchor})"
        if source_url := os.environ.get("BOOK_SOURCE_URL"):
            return f"[{text}]({source_url}/{path}{separator}{anchor})"
        return str(text)

    return BLOCK_OR_LINK.sub(rewrite, content)


if __name__ == "__main__":
    main()
