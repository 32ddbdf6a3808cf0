#!/usr/bin/env python3
"""Checks that every link, anchor and image of a built book exists: check_links.py DIRECTORY."""

import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors that an HTML file defines, and the URLs that it uses."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.urls: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.urls.append(value)


def broken_links(book: Path) -> Iterator[str]:
    pages = {path: Page(path) for path in sorted(book.rglob("*.html"))}
    if not pages:
        yield f"{book} has no pages"
    for path, page in pages.items():
        for url in page.urls:
            parts = urlsplit(url)
            if parts.scheme:
                continue
            target = (path.parent / unquote(parts.path)).resolve() if parts.path else path
            anchor = unquote(parts.fragment)
            if not (target.is_relative_to(book) and target.is_file()):
                yield f"{path.relative_to(book)}: {url} is not in the book"
            elif anchor and target in pages and anchor not in pages[target].anchors:
                yield f"{path.relative_to(book)}: {url} names no heading"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if broken := list(broken_links(Path(sys.argv[1]).resolve())):
        sys.exit("\n".join(broken))


if __name__ == "__main__":
    main()
