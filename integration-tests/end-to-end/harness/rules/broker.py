"""The standalone broker that all cells share, with small limits, its audit log and its spans."""

import importlib
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness import REPOSITORY, TIMEOUT_SECONDS, Http, binary, eventually, segment
from harness.server import Server

sys.path.append(str(REPOSITORY / "integration-tests/python"))
native: Any = importlib.import_module("bellwether")

PASSWORD = "snowdrop"
ADMIN = "admin"
USER = "ann"
IMPERSONATOR = "replay"
# The refusals of other cells could use up a user's share of audit lines.
AUDITED = "eve"
LIMITS = {
    "prefetch-max": 5,
    "consumers-per-connection-max": 3,
    "producers-per-connection-max": 3,
    "bindings-per-queue-max": 3,
    "queues-max": 10,
    "exchanges-max": 10,
}


@contextmanager
def large_uploads(connection: Any) -> Iterator[None]:
    """Sends most of seven large bodies, which take more than a memory limit of 96 MiB."""
    channels = [connection.channel().channel_number for _ in range(7)]
    with connection._impl._transport._sock as wire, closing(connection._impl.ioloop):
        wire.settimeout(TIMEOUT_SECONDS)
        for channel in channels:
            method = pika.frame.Method(channel, pika.spec.Basic.Publish(routing_key="none"))
            header = pika.frame.Header(channel, 16_000_000, pika.BasicProperties())
            body = pika.frame.Body(channel, bytes(100_000)).marshal()
            wire.sendall(method.marshal() + header.marshal() + body * 159)
        yield


class Broker:
    def __init__(self, cleanup: ExitStack) -> None:
        self._spans = bytearray()
        flags = [f"--{name}={value}" for name, value in LIMITS.items()]
        flags += ["--memory-limit=96MiB", "--http-requests-per-second=0", "--frame-timeout=10m"]
        flags += [f"--default-user={ADMIN}", "--log=info", "--log-format=json"]
        flags += [f"--otlp-endpoint={self._collect_spans(cleanup)}"]
        listeners = ("mqtt", "stomp", "stream", "admin")
        env = {"BELLWETHER_DEFAULT_PASSWORD": PASSWORD}
        server = cleanup.enter_context(Server(*flags, listeners=listeners, env=env))
        self._log = server.log
        self.ports = server.addresses
        self.add_user(USER)
        self.add_user(AUDITED)
        self.add_user(IMPERSONATOR, "impersonator")

    def add_user(self, name: str, *tags: str) -> None:
        self.api("PUT", f"users/{name}", {"password": PASSWORD, "tags": ["policymaker", *tags]})

    def http(self, user: str) -> Http:
        return Http(f"http://{self.ports['http']}", (user, PASSWORD))

    def api(self, method: str, path: str, body: Any = None) -> Any:
        """An administrator's request, which must succeed."""
        response = self.http(ADMIN).request(method, f"/api/{path}", body)
        assert response.status < 300, (method, path, response.body)
        return response.json if response.body else None

    def amqp(self, user: str, vhost: str) -> Any:
        url = f"amqp://{user}:{PASSWORD}@{self.ports['amqp']}/{segment(vhost)}"
        options = f"heartbeat=0&blocked_connection_timeout={TIMEOUT_SECONDS}"
        return pika.BlockingConnection(pika.URLParameters(f"{url}?{options}"))

    def native(self, user: str, vhost: str) -> Any:
        return native.Connection(
            self.ports["clients"],
            virtual_host=vhost,
            user=user,
            password=PASSWORD,
            timeout=TIMEOUT_SECONDS,
        )

    def cli(self, user: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [binary(), *arguments, f"--connect={self.ports['clients']}", f"--user={user}"],
            env={**os.environ, "BELLWETHER_PASSWORD": PASSWORD},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def audited_refusals(self, user: str) -> list[Any]:
        lines = [json.loads(it) for it in self._log.read_text().split("\n")[:-1] if user in it]
        own = [it for it in lines if it.get("audit") and it.get("user") == user]
        return [it for it in own if it.get("outcome", "").startswith("not done")]

    def count_spans(self, trace_id: str, name: str) -> int:
        """In OTLP's encoding, a span's name closely follows its ids."""
        spans = bytes(self._spans).split(bytes.fromhex(trace_id))[1:]
        return sum(name.encode() in span[:80] for span in spans)

    @contextmanager
    def message_bytes_max(self, size: int) -> Iterator[None]:
        """Lowers the limit for new connections."""

        def is_lowered() -> bool:
            with self.native(ADMIN, "/") as connection:
                return bool(connection.message_bytes_max == size)

        config = ("cluster", "config")
        self.cli(ADMIN, *config, "set", "message-bytes-max", f"{size}B").check_returncode()
        try:
            eventually("the limit is lowered", is_lowered)
            yield
        finally:
            self.cli(ADMIN, *config, "unset", "message-bytes-max").check_returncode()
            eventually("the limit is restored", lambda: not is_lowered())

    @contextmanager
    def memory_alarm(self) -> Iterator[None]:
        with large_uploads(self.amqp(ADMIN, "/")):
            eventually("the memory alarm is on", self._has_memory_alarm)
            yield
            assert self._has_memory_alarm(), "the alarm has ended early"
        eventually("the memory alarm is off", lambda: not self._has_memory_alarm())

    def _has_memory_alarm(self) -> bool:
        metrics = Http(f"http://{self.ports['admin']}").get("/metrics").body
        return b"\nbellwether_memory_above_limit 1" in metrics

    def _collect_spans(self, cleanup: ExitStack) -> str:
        spans = self._spans

        class Collector(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                spans.extend(self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response_only(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

        server = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Collector))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cleanup.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"
