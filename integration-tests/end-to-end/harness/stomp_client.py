"""A blocking STOMP 1.2 client without heartbeats. It neither escapes nor unescapes headers."""

import itertools
import select
import socket
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import urlsplit

from harness import TIMEOUT_SECONDS


@dataclass(frozen=True)
class Frame:
    command: str
    headers: Mapping[str, str]
    body: bytes


class StompError(Exception):
    """The server sent an ERROR frame."""


class StompClient:
    """Connects to a `stomp://` URL. A lost connection raises `ConnectionError`."""

    def __init__(
        self, url: str, login: tuple[str, str] = ("guest", "guest"), vhost: str = "/"
    ) -> None:
        address = urlsplit(url)
        self._socket = socket.create_connection((address.hostname, address.port or 0))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = b""
        self._backlog: deque[Frame] = deque()
        self._receipts = itertools.count()
        credentials = {"login": login[0], "passcode": login[1]}
        self.send("CONNECT", {"accept-version": "1.2", "host": vhost, **credentials})
        self.connected = self.receive()

    def send(self, command: str, headers: Mapping[str, str], body: bytes = b"") -> None:
        lines = [command, *(f"{name}:{value}" for name, value in headers.items())]
        if body:
            lines.append(f"content-length:{len(body)}")
        self._socket.sendall("\n".join(lines).encode() + b"\n\n" + body + b"\0")

    def call(self, command: str, headers: Mapping[str, str], body: bytes = b"") -> None:
        """Sends a frame and waits for its receipt."""
        receipt = f"call-{next(self._receipts)}"
        self.send(command, {**headers, "receipt": receipt}, body)
        while (frame := self._read(TIMEOUT_SECONDS)).headers.get("receipt-id") != receipt:
            self._backlog.append(frame)

    def publish(self, destination: str, body: bytes) -> None:
        self.call("SEND", {"destination": destination}, body)

    def subscribe(self, destination: str, ack: str = "auto") -> None:
        self.call("SUBSCRIBE", {"destination": destination, "id": destination, "ack": ack})

    def receive(self, seconds: float = TIMEOUT_SECONDS) -> Frame:
        """Returns the next frame, or raises `TimeoutError`."""
        return self._backlog.popleft() if self._backlog else self._read(seconds)

    def close(self) -> None:
        self._socket.close()

    def _read(self, seconds: float) -> Frame:
        while not (frame := self._decode()):
            if not select.select([self._socket], [], [], seconds)[0]:
                raise TimeoutError(f"no STOMP frame within {seconds} s")
            if not (data := self._socket.recv(65536)):
                raise ConnectionError("the server closed the STOMP connection")
            self._input += data
        if frame.command == "ERROR":
            self.close()
            raise StompError(f"{frame.headers.get('message')}: {frame.body.decode()}")
        return frame

    def _decode(self) -> Frame | None:
        head, blank_line, rest = self._input.lstrip(b"\n").partition(b"\n\n")
        if not blank_line:
            return None
        command, *lines = head.decode().split("\n")
        headers = dict(line.split(":", 1) for line in reversed(lines))
        end = rest.find(b"\0", int(headers.get("content-length", 0)))
        if end < 0:
            return None
        self._input = rest[end + 1 :]
        return Frame(command, headers, rest[:end])
