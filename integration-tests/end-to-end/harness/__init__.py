"""Starts `bellwether dev` on free ports, and makes HTTP requests to it."""

import base64
import http.client
import json
import os
import shutil
import signal
import ssl
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar, TypeVar
from urllib.parse import quote, urlsplit

T = TypeVar("T")

END_TO_END = Path(__file__).resolve().parents[1]
REPOSITORY = END_TO_END.parents[1]

# Generous, because the tests share a few CPUs with debug builds.
TIMEOUT_SECONDS = 60
FREE_PORTS = ["--base-port", "0", "--amqp-base-port", "0", "--http-base-port", "0"]
FREE_PORTS += ["--mqtt-base-port", "0", "--stomp-base-port", "0", "--websocket-base-port", "0"]
FREE_PORTS += ["--stream-base-port", "0"]


def binary() -> str:
    return os.environ["BELLWETHER_BIN"]


def run_cli(*arguments: str, stdin: str = "") -> str:
    """Runs a `bellwether` command that must succeed, and returns its output."""
    done = subprocess.run(
        [binary(), *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )
    if done.returncode != 0:
        raise AssertionError(f"{arguments} failed: {done.stderr}")
    return done.stdout


def segment(name: str) -> str:
    """Encodes a name as one segment of a path."""
    return quote(name, safe="")


def eventually(what: str, condition: Callable[[], T | None]) -> T:
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(0.05)
    return value


def stop(process: subprocess.Popen[str]) -> None:
    process.terminate()
    try:
        process.communicate(timeout=TIMEOUT_SECONDS)
    finally:
        process.kill()


def keep_logs(directory: Path, logs: Iterable[Path]) -> None:
    """Copies logs from `directory` to $TEST_LOGS, which ./test.sh keeps if a test fails."""
    if kept := os.environ.get("TEST_LOGS"):
        target = Path(kept) / f"{time.strftime('%H%M%S')}-{directory.name}"
        target.mkdir(parents=True, exist_ok=True)
        for log in filter(Path.is_file, logs):
            shutil.copyfile(log, target / "-".join(log.relative_to(directory).parts))


def is_stopped(pid: int) -> bool:
    """Whether every thread of the process has stopped."""
    threads = Path(f"/proc/{pid}/task").iterdir()
    try:
        return all("State:\tT" in (thread / "status").read_text() for thread in threads)
    except (FileNotFoundError, ProcessLookupError):
        # A thread has just exited.
        return False


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True)
class Http:
    """A caller of one broker's HTTP port. Error statuses are returned, not raised."""

    url: str
    login: tuple[str, str] | None = ("guest", "guest")
    headers: Mapping[str, str] = field(default_factory=dict)
    tls: ssl.SSLContext | None = None

    def as_user(self, name: str, password: str) -> "Http":
        return replace(self, login=(name, password))

    def anonymous(self) -> "Http":
        return replace(self, login=None)

    def with_headers(self, headers: Mapping[str, str]) -> "Http":
        return replace(self, headers={**self.headers, **headers})

    def connect(self) -> http.client.HTTPConnection:
        address = urlsplit(self.url).netloc
        if self.tls:
            return http.client.HTTPSConnection(address, timeout=TIMEOUT_SECONDS, context=self.tls)
        return http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)

    def request(self, method: str, path: str, body: Any = None) -> Response:
        """Sends `body` as JSON, unless it is bytes."""
        headers = {"Content-Type": "application/json", **self.headers}
        if self.login:
            credentials = base64.b64encode(":".join(self.login).encode()).decode()
            headers["Authorization"] = f"Basic {credentials}"
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        connection = self.connect()
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())
        finally:
            connection.close()

    def get(self, path: str) -> Response:
        return self.request("GET", path)

    def put(self, path: str, body: Any = None) -> Response:
        return self.request("PUT", path, body)

    def post(self, path: str, body: Any = None) -> Response:
        return self.request("POST", path, body)

    def delete(self, path: str) -> Response:
        return self.request("DELETE", path)


@dataclass(frozen=True)
class Broker:
    """An entry of `bellwether dev --json`."""

    id: int
    pid: int
    address: str
    amqp_url: str
    mqtt_url: str
    stomp_url: str
    websocket_url: str
    stream_url: str
    http_url: str
    metrics_url: str
    log: str

    @property
    def http(self) -> Http:
        return Http(self.http_url)


class Cluster:
    """A running `bellwether dev`. It restarts a killed broker on the same ports.

    `data` is a data directory to use in place of a temporary one.
    """

    def __init__(self, brokers: int = 3, data: Path | None = None) -> None:
        self._directory = tempfile.TemporaryDirectory()
        self.path = Path(self._directory.name)
        self._output = self.path / "dev.out"
        command = [binary(), "dev", "--json", "--brokers", str(brokers), *FREE_PORTS]
        self._data = data or self.path / "data"
        command += ["--data", str(self._data)]
        with self._output.open("w") as output, (self.path / "dev.err").open("w") as errors:
            self._process = subprocess.Popen(command, stdout=output, stderr=errors, text=True)
        try:
            eventually("the cluster runs", lambda: self.brokers)
        except BaseException:
            self.close()
            raise

    @property
    def brokers(self) -> list[Broker]:
        """The brokers as of the last start or restart, in the order of their ids."""
        if self._process.poll() is not None:
            raise AssertionError(f"dev has exited: {(self.path / 'dev.err').read_text()}")
        complete = self._output.read_text().split("\n")[:-1]
        return [Broker(**b) for b in json.loads(complete[-1])["brokers"]] if complete else []

    def broker(self, broker_id: int) -> Broker:
        return self.brokers[broker_id - 1]

    def cli(self, *arguments: str, stdin: str = "") -> str:
        """Runs a client command without a login, and returns its output."""
        addresses = ",".join(broker.address for broker in self.brokers)
        return run_cli(*arguments, "--connect", addresses, stdin=stdin)

    def add_user(self, name: str, password: str, *tags: str, pattern: str | None = ".*") -> None:
        """Creates a user with `pattern` for all three permissions in `/`."""
        self.cli("user", "add", name, *(f"--tag={tag}" for tag in tags), stdin=password + "\n")
        if pattern is not None:
            rights = (f"--{right}={pattern}" for right in ("configure", "write", "read"))
            self.cli("user", "permit", name, *rights)

    def kill(self, broker_id: int) -> Broker:
        """Kills a broker, and returns it for `wait_for_restart`."""
        broker = self.broker(broker_id)
        os.kill(broker.pid, signal.SIGKILL)
        return broker

    def wait_for_restart(self, killed: Broker) -> None:
        eventually("the broker has restarted", lambda: self.broker(killed.id).pid != killed.pid)

    def close(self) -> None:
        stop(self._process)
        keep_logs(self.path, [self.path / "dev.err"])
        keep_logs(self._data.parent, self._data.glob("**/*.log"))
        self._directory.cleanup()


class ClusterTest(unittest.TestCase):
    """The tests of a class share one cluster. `http` is guest on broker 1."""

    brokers: ClassVar[int] = 1
    cluster: ClassVar[Cluster]
    http: ClassVar[Http]

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = Cluster(cls.brokers)
        cls.addClassCleanup(cls.cluster.close)
        cls.http = cls.cluster.broker(1).http

    def expect(self, status: int, response: Response) -> Any:
        """Checks the status, and returns the JSON body if there is one."""
        self.assertEqual(response.status, status, response.body)
        is_json = response.headers.get_content_type() == "application/json"
        return response.json if response.body and is_json else None

    def freeze(self, broker: Broker) -> None:
        """Stops a broker until the end of the test."""
        os.kill(broker.pid, signal.SIGSTOP)
        self.addCleanup(os.kill, broker.pid, signal.SIGCONT)
        # The other threads still answer requests until the one that got the signal is scheduled.
        eventually("the broker has stopped", lambda: is_stopped(broker.pid))
