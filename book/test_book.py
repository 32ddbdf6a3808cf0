"""The built book in $BOOK, in headless Chromium. `book/book.sh test` runs this."""

import os
import re
import unittest
from pathlib import Path
from urllib.parse import unquote, urlsplit

from harness import eventually
from harness.browser import Browser

BOOK = Path(os.environ["BOOK"])
ALERTS = Path(__file__).parents[1] / "deploy/alerts.yml"
# A reader looks at the first few results.
FIRST_RESULTS = 3
SEARCHES = {
    "dead letter": "use/dead-letters.html",
    "disk full": "runbooks.html",
    "DLQ": "use/dead-letters.html",
    "heartbeat": "use/amqp.html",
    "high availability": "start/local-cluster.html",
    "min-racks": "operate/sites.html",
    "no leader": "runbooks.html",
    "prefetch": "use/consumers.html",
    "publisher confirms": "use/exchanges.html",
}
# The links that a search has found, once it covers all that was typed.
RESULTS = """
const header = document.querySelector("#mdbook-searchresults-header").innerText;
const links = [...document.querySelectorAll("#mdbook-searchresults a")];
return header.includes(arguments[0]) && links.map((link) => link.href);
"""
# The heading below the anchor that the address names, if the reader can see that heading.
HEADING_AT_ANCHOR = """
const heading = document.querySelector(":target")?.closest("p")?.nextElementSibling;
const box = heading?.getBoundingClientRect();
const menu = document.querySelector("#mdbook-menu-bar").getBoundingClientRect();
const isVisible = box && box.top >= menu.bottom && box.bottom <= innerHeight;
return isVisible && heading.innerText;
"""
# The share of a screenshot's pixels that are dark, and the share that are light.
SHADES = """
const image = new Image();
image.src = `data:image/png;base64,${arguments[0]}`;
await image.decode();
const canvas = new OffscreenCanvas(image.width, image.height).getContext("2d");
canvas.drawImage(image, 0, 0);
const pixels = canvas.getImageData(0, 0, image.width, image.height).data;
const greens = pixels.filter((_, index) => index % 4 === 1);
const share = (test) => greens.filter(test).length / greens.length;
return [share((green) => green < 100), share((green) => green > 200)];
"""


def page_with(diagram):
    """The first page of the book that shows a file of images/."""
    for page in sorted(BOOK.rglob("*.html")):
        if f'images/{diagram}"' in page.read_text(encoding="utf-8"):
            return page
    raise AssertionError(f"no page shows {diagram}")


class Book(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.browser = Browser()
        cls.addClassCleanup(cls.browser.close)

    def tearDown(self):
        self.assertEqual(self.browser.problems(), [])

    def search(self, words):
        """Types into the search field, and returns the pages of the results, best first."""
        self.browser.open((BOOK / "index.html").as_uri())
        self.browser.click("", "#mdbook-search-toggle")
        self.browser.type("#mdbook-searchbar", words)
        urls = eventually(f"{words!r} has results", lambda: self.browser.run(RESULTS, words))
        return [Path(unquote(urlsplit(url).path)).relative_to(BOOK).as_posix() for url in urls]

    def test_a_search_finds_the_page_that_explains_the_term(self):
        for words, page in SEARCHES.items():
            with self.subTest(words):
                self.assertIn(page, self.search(words)[:FIRST_RESULTS])

    def test_every_alert_links_to_its_runbook(self):
        rules = ALERTS.read_text()
        alerts = re.findall(r"- alert: (\w+)", rules)
        anchors = re.findall(r"runbook_url: docs/runbooks\.md#(\w+)", rules)
        self.assertTrue(alerts)
        for alert, anchor in zip(alerts, anchors, strict=True):
            self.browser.open(f"{(BOOK / 'runbooks.html').as_uri()}#{anchor}")
            heading = eventually(f"#{anchor} is shown", lambda: self.browser.run(HEADING_AT_ANCHOR))
            self.assertIn(f"({alert})", heading)

    def test_diagrams_are_dark_text_on_a_light_ground_in_both_themes(self):
        diagrams = sorted(path.name for path in (BOOK / "images").glob("*.svg"))
        self.assertTrue(diagrams)
        for scheme, theme in (("light", "light"), ("dark", "navy")):
            preference = {"name": "prefers-color-scheme", "value": scheme}
            self.browser.devtools("Emulation.setEmulatedMedia", features=[preference])
            for diagram in diagrams:
                with self.subTest(theme=theme, diagram=diagram):
                    self.browser.open(page_with(diagram).as_uri())
                    self.browser.see(f"html.{theme}")
                    element = self.browser.see(f"main img[src$='images/{diagram}']")
                    picture = self.browser.command(f"/element/{element}/screenshot", method="GET")
                    dark, light = self.browser.run(SHADES, picture)
                    self.assertGreater(dark, 0.005)
                    self.assertGreater(light, 0.5)


if __name__ == "__main__":
    unittest.main()
