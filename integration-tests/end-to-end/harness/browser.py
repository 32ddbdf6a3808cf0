"""Drives headless Chromium through chromedriver's WebDriver protocol."""

import os
import re
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

from harness import ClusterTest, Http, eventually, stop

ENTER = "\ue007"
SELECT_ALL = "\ue009a\ue000"

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--window-size=1400,1000",
]
# A refresh of the page can replace or move an element between finding and using it.
TRANSIENT = ("stale element reference", "element click intercepted", "element not interactable")

# The first visible element that matches a selector and contains a text, in the topmost dialog.
FIND = """
const [selector, text] = arguments;
const root = [...document.querySelectorAll("dialog[open]")].at(-1) ?? document;
const all = [...root.querySelectorAll(selector)].filter((one) => one.checkVisibility());
return all.find((one) => one.innerText?.trim() === text)
    ?? all.find((one) => (one.innerText ?? "").includes(text)) ?? null;
"""


class Transient(Exception):
    """The command can be tried again."""


def program(*names: str) -> str:
    for name in names:
        if path := shutil.which(name):
            return path
    raise AssertionError(f"{names[0]} is not on the PATH; run integration-tests/install.sh")


def free_port() -> int:
    """Given port 0, chromedriver takes one that is free for IPv6, and exits if IPv4 uses it."""
    is_dual = socket.has_dualstack_ipv6()
    with socket.socket(socket.AF_INET6 if is_dual else socket.AF_INET) as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


class Browser:
    """One window. Every method that looks for an element waits until it is there."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.path = Path(self._directory.name)
        log = self.path / "chromedriver.log"
        with log.open("w") as output:
            command = [program("chromedriver"), f"--port={free_port()}"]
            self._process = subprocess.Popen(command, stdout=output, stderr=output, text=True)
        try:
            started = r"started successfully on port (\d+)"
            port = eventually("chromedriver runs", lambda: re.search(started, log.read_text()))
            self._driver = Http(f"http://127.0.0.1:{port[1]}", login=None)
            self._session = "/session"
            self._session += "/" + self.command("", self._capabilities())["sessionId"]
        except BaseException:
            stop(self._process)
            print(f"chromedriver's output:\n{log.read_text()}")
            raise

    def _capabilities(self) -> dict[str, Any]:
        # Chromium's sandbox does not work for root.
        flags = [*FLAGS, "--no-sandbox"] if os.geteuid() == 0 else FLAGS
        options = {
            "binary": program("chromium", "chromium-browser", "google-chrome"),
            "args": [*flags, f"--user-data-dir={self.path / 'profile'}"],
            "prefs": {"download.default_directory": str(self.path / "downloads")},
        }
        wanted: dict[str, Any] = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        # A test's own CA signs the certificate of its proxy.
        wanted["acceptInsecureCerts"] = True
        return {"capabilities": {"alwaysMatch": wanted}}

    def command(self, path: str, body: Any = None, method: str = "POST") -> Any:
        response = self._driver.request(method, self._session + path, body)
        value = response.json["value"]
        if response.status != 200:
            raise (Transient if value["error"] in TRANSIENT else AssertionError)(value["message"])
        return value

    def devtools(self, name: str, **parameters: Any) -> Any:
        return self.command("/goog/cdp/execute", {"cmd": name, "params": parameters})

    def run(self, script: str, *arguments: Any) -> Any:
        return self.command("/execute/sync", {"script": script, "args": arguments})

    def open(self, url: str) -> None:
        self.command("/url", {"url": url})

    def has(self, selector: str, text: str = "") -> bool:
        return self.run(FIND, selector, text) is not None

    def see(self, selector: str, text: str = "") -> str:
        """Waits for an element that contains `text`, and returns its WebDriver id."""
        try:
            found = eventually(f"{selector} shows {text!r}", lambda: self.run(FIND, selector, text))
        except AssertionError as error:
            shown = self.run("return document.body.innerText")
            raise AssertionError(f"{error}; the page shows:\n{shown}") from None
        return str(next(iter(found.values())))

    def _use(self, selector: str, text: str, action: str, body: Any) -> None:
        def attempt() -> bool:
            try:
                self.command(f"/element/{self.see(selector, text)}/{action}", body)
            except Transient:
                return False
            return True

        eventually(f"{selector} {text!r} accepts input", attempt)

    def click(self, text: str, selector: str = "button, a, summary") -> None:
        self._use(selector, text, "click", {})

    def type(self, selector: str, keys: str) -> None:
        self._use(selector, "", "value", {"text": keys})

    def press(self, keys: str) -> None:
        """Sends keys to the element that has the focus."""
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.command("/actions", {"actions": [{"type": "key", "id": "keys", "actions": actions}]})

    def fill(self, **values: str) -> None:
        """Replaces the text in the form fields with these names."""
        for name, value in values.items():
            self.type(f"[name={name.replace('__', '-')}]", SELECT_ALL + value)

    def submit(self) -> None:
        """Submits the topmost dialog, and waits until it has closed."""
        count = "return document.querySelectorAll('dialog').length"
        before = self.run(count)
        self.click("", "[type=submit]")
        alert = "return document.querySelector('dialog [role=alert]')?.innerText"
        eventually("the dialog closes", lambda: self.run(count) < before or self.run(alert))
        if self.run(count) == before:
            raise AssertionError(f"the dialog shows an error: {self.run(alert)}")

    def downloaded(self, name: str) -> str:
        """Waits for a download, and returns its content."""
        file = self.path / "downloads" / name
        return eventually(f"{name} is saved", lambda: file.read_text() if file.exists() else None)

    def problems(self) -> list[str]:
        """New script errors, CSP violations and missing files. The API may refuse requests."""
        entries = self.command("/se/log", {"type": "browser"})
        serious = [entry for entry in entries if entry["level"] in ("SEVERE", "WARNING")]
        return [
            entry["message"]
            for entry in serious
            if entry["source"] != "network" or "/api/" not in entry["message"]
        ]

    def close(self) -> None:
        try:
            self.command("", method="DELETE")
        finally:
            stop(self._process)
            self._directory.cleanup()


class BrowserTest(ClusterTest):
    """The tests of a class share a browser. Each starts logged out, and must log no error."""

    browser: ClassVar[Browser]

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.browser = Browser()
        cls.addClassCleanup(cls.browser.close)

    def tearDown(self) -> None:
        problems = self.browser.problems()
        self.browser.open("about:blank")
        self.browser.devtools("Network.clearBrowserCookies")
        self.assertEqual(problems, [])

    def log_in(self, user: str = "guest", password: str = "guest") -> None:
        self.browser.open(self.http.url)
        self.browser.fill(username=user, password=password + ENTER)
        self.browser.see("h1", "Overview")

    def visit(self, *path: str, query: str = "") -> None:
        address = "/".join(quote(part, safe="") for part in path)
        self.browser.open(f"{self.http.url.rstrip('/')}/#/{address}{query}")
