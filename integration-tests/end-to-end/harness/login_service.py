"""A login service as RabbitMQ's HTTP backend expects it.

It denies a name that has "secret" in it, or "-of-" and another user."""

import base64
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

PASSWORD = "sesame & co"
KINDS = ("user", "vhost", "resource", "topic")


class LoginService(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.denied = {"secret"}
        # The kinds of request that get status 503.
        self.failing: set[str] = set()
        # The status for a routing key without a slash, if the service cannot handle one.
        self.slashless_status: int | None = None
        # The status of a denial, and the seconds that each answer takes.
        self.denial_status = 200
        self.delay = 0.0
        self.logins: set[str] = set()
        # A request with "slow" in a name waits for this.
        self.released = threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def url(self, kind: str) -> str:
        return f"http://broker:key@127.0.0.1:{self.server_port}/{kind}"

    def close(self) -> None:
        self.released.set()
        self.shutdown()
        self.server_close()

    def decide(self, kind: str, parameters: dict[str, str]) -> str:
        self.requests.append((kind, parameters))
        time.sleep(self.delay)
        if kind == "user":
            is_right = parameters.get("password") == PASSWORD
            return "allow management fleet" if is_right else "deny Token expired"
        names = " ".join(parameters.get(key, "") for key in ("vhost", "name", "routing_key"))
        if "slow" in names:
            self.released.wait()
        user = parameters["username"]
        is_foreign = "-of-" in names and f"-of-{user}" not in names
        is_denied = user == "stranger" or is_foreign or any(it in names for it in self.denied)
        return "deny" if is_denied else "allow"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: LoginService

    def do_GET(self) -> None:
        self.answer(urlsplit(self.path).query)

    def do_POST(self) -> None:
        self.answer(self.rfile.read(int(self.headers["Content-Length"])).decode())

    def answer(self, query: str) -> None:
        kind = urlsplit(self.path).path[1:]
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        body = self.server.decide(kind, parameters).encode()
        if login := self.headers["Authorization"]:
            self.server.logins.add(base64.b64decode(login.removeprefix("Basic ")).decode())
        status = self.server.denial_status if body.startswith(b"deny") else 200
        if kind == "topic" and "/" not in parameters["routing_key"]:
            status = self.server.slashless_status or status
        self.send_response(503 if kind in self.server.failing else status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Keeps the tests' output clean."""
