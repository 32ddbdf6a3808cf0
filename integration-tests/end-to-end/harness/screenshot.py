"""Takes the manual's screenshot of the web UI, from $BELLWETHER_BIN under a light load.

It starts a cluster on free ports, and runs for about 90 seconds so that the charts fill.
"""

import base64
import time
from contextlib import ExitStack, closing
from subprocess import DEVNULL, PIPE, Popen

from harness import REPOSITORY, Cluster, binary, stop
from harness.browser import ENTER, Browser

OUTPUT = REPOSITORY / "docs/images/web-ui.png"
WIDTH, HEIGHT = 1400, 1060
# Three phases fill the charts, which cover one minute.
PHASE_SECONDS = 22
MESSAGES_PER_SECOND = {"orders": 400, "payments": 150, "emails": 80, "events": 20}
STREAM = "events"


class Load:
    """Producers and consumers, each a `bellwether` command that runs until `cleanup` ends it."""

    def __init__(self, cluster: Cluster, cleanup: ExitStack) -> None:
        self._address = cluster.broker(1).address
        self._cleanup = cleanup
        self._processes: list[Popen[str]] = []

    def start(self, *arguments: str) -> None:
        command = [binary(), *arguments, "--connect", self._address]
        process = Popen(command, stdin=DEVNULL, stdout=DEVNULL, stderr=PIPE, text=True)
        self._cleanup.callback(stop, process)
        self._processes.append(process)

    def publish(self, queue: str, rate: int) -> None:
        self.start("publish", "--queue", queue, f"--rate={rate}", f"--count={rate * 300}")

    def run_phase(self) -> None:
        time.sleep(PHASE_SECONDS)
        for process in self._processes:
            if process.poll() is not None:
                raise RuntimeError(f"{process.args!r} exited early: {process.communicate()[1]}")


def make_history(cluster: Cluster, load: Load) -> None:
    """Lets a backlog grow until its consumer arrives, then adds a producer."""
    for name, rate in MESSAGES_PER_SECOND.items():
        cluster.cli("stream" if name == STREAM else "queue", "declare", name)
        load.publish(name, rate)
    load.start("stream", "read", STREAM, "--cursor", "billing", "--follow")
    load.start("consume", "orders", "--follow")
    load.start("consume", "payments", "--follow")
    load.run_phase()
    load.start("consume", "emails", "--follow")
    load.run_phase()
    load.publish("orders", 200)
    load.run_phase()


def capture_overview(browser: Browser, url: str) -> bytes:
    size = {"width": WIDTH, "height": HEIGHT, "deviceScaleFactor": 1, "mobile": False}
    browser.devtools("Emulation.setDeviceMetricsOverride", **size)
    browser.devtools("Emulation.setScrollbarsHidden", hidden=True)
    browser.open(url)
    browser.fill(username="guest", password="guest" + ENTER)
    browser.click("1 min")
    browser.see("td", "payments")
    if problems := browser.problems():
        raise RuntimeError(f"the page logged errors: {problems}")
    return base64.b64decode(browser.devtools("Page.captureScreenshot")["data"])


def main() -> None:
    with ExitStack() as cleanup:
        browser = cleanup.enter_context(closing(Browser()))
        cluster = cleanup.enter_context(closing(Cluster()))
        cluster.cli("cluster", "config", "set", "cluster-name", "shop")
        make_history(cluster, Load(cluster, cleanup))
        OUTPUT.write_bytes(capture_overview(browser, cluster.broker(1).http_url))
    print(f"Wrote {OUTPUT}")


if __name__ == "__main__":
    main()
