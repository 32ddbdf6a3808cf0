"""Three brokers on a real ZooKeeper, and the resources that they hold."""

import re
import subprocess
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import TIMEOUT_SECONDS, Http, binary, eventually
from harness.churn.zookeeper import ZooKeeper
from harness.server import Server

ADMIN = "admin"
PASSWORD = "snowdrop"
ALL_RIGHTS = {"configure": ".*", "write": ".*", "read": ".*"}
STEADY_SECONDS = 3
ROOT = "/bellwether"
LEVELS = (r'memory_pool_bytes\{pool="(\w+)"\}', "(tasks)", "(journal_live_bytes)")
# The cluster creates these nodes at their first use, and keeps them. Their number is fixed.
PERMANENT = re.compile(
    r"/(queues|bindings|deleted)/[0-9a-f]{2}"
    r"|/(names|exchanges|parameters|policies)/%2F(/[0-9a-f]{2}(/amq\.topic)?)?"
)


class Cluster:
    def __init__(self, cleanup: ExitStack, env: Mapping[str, str] | None = None) -> None:
        path = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self._zookeeper = ZooKeeper(path, cleanup)
        self.servers = [cleanup.enter_context(self._start(it, env)) for it in (1, 2, 3)]
        self.brokers = [server.addresses for server in self.servers]
        eventually("the brokers are connected", self._is_connected)
        # These precede the HTTP API's pooled clients, whose end would hide a leak.
        self.initial_levels = eventually("all tasks have started", self._steady_levels)
        command = [binary(), "user", "add", ADMIN, "--tag=administrator"]
        command.append(f"--connect={self.brokers[0]['clients']}")
        subprocess.check_output(command, input=PASSWORD, text=True, timeout=TIMEOUT_SECONDS)
        self.http = Http(f"http://{self.brokers[0]['http']}", (ADMIN, PASSWORD))
        eventually("the administrator exists", lambda: self.http.get("/api/whoami").status == 200)
        self.api("PUT", f"permissions/%2F/{ADMIN}", ALL_RIGHTS)

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """An administrator's request, which must succeed."""
        response = self.http.request(method, f"/api/{path}", body)
        assert response.status < 300, (method, path, response.body)
        return response.json if response.body else None

    def nodes(self) -> set[str]:
        paths = (path.removeprefix(ROOT) for path in self._zookeeper.nodes(ROOT))
        return {path for path in paths if not PERMANENT.fullmatch(path)}

    def levels(self) -> dict[tuple[int, str], int]:
        """The memory pools, tasks and live disk bytes, by broker and name."""
        levels: dict[tuple[int, str], int] = {}
        for number, text in enumerate(self.metrics(), 1):
            for pattern in LEVELS:
                found = re.findall(rf"^bellwether_{pattern} (\d+)$", text, re.MULTILINE)
                assert found, f"no metric matches {pattern}"
                levels |= {(number, name): int(value) for name, value in found}
        return levels

    def _steady_levels(self) -> dict[tuple[int, str], int] | None:
        """The controller connects to a new broker only at its next poll."""
        before = self.levels()
        time.sleep(STEADY_SECONDS)
        after = self.levels()
        is_steady = all(after[key] == before[key] for key in after if key[1] == "tasks")
        return after if is_steady else None

    def metrics(self) -> list[str]:
        return [Http(f"http://{it['admin']}").get("/metrics").body.decode() for it in self.brokers]

    def _is_connected(self) -> bool:
        """Each broker dials each other one."""
        line = f"\nbellwether_peer_connections {2 * (len(self.brokers) - 1)}\n"
        return all(line in text for text in self.metrics())

    def _start(self, number: int, env: Mapping[str, str] | None) -> Server:
        flags = [f"--zookeeper=127.0.0.1:{self._zookeeper.port}{ROOT}"]
        flags += ["--http-requests-per-second=0"]
        listeners = ("amqp", "mqtt", "stomp", "stream", "admin")
        return Server(*flags, broker_id=number, listeners=listeners, env=env)
