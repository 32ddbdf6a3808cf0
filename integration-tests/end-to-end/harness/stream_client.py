"""A small blocking client of the stream protocol. It shares no code with the broker's codec."""

import socket
import struct
from collections import deque
from enum import IntEnum

from harness import TIMEOUT_SECONDS

OK = 1
RESPONSE = 0x8000
FIRST = 1
# The subscription id and the header of a chunk.
CHUNK_HEAD_BYTES = 49


class Key(IntEnum):
    DECLARE_PUBLISHER = 1
    PUBLISH = 2
    CONFIRM = 3
    PUBLISH_ERROR = 4
    SUBSCRIBE = 7
    DELIVER = 8
    STORE_OFFSET = 10
    QUERY_OFFSET = 11
    CREATE = 13
    DELETE = 14
    AUTHENTICATE = 19
    TUNE = 20
    OPEN = 21
    CLOSE = 22
    ROUTE = 24
    CREATE_SUPER_STREAM = 29


class StreamError(Exception):
    def __init__(self, code: bytes, reason: bytes = b"") -> None:
        super().__init__(f"code {int.from_bytes(code)}: {reason.decode()}")


def string(text: str) -> bytes:
    return struct.pack(">H", len(text.encode())) + text.encode()


def listed(*items: bytes) -> bytes:
    return struct.pack(">I", len(items)) + b"".join(items)


def sized(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


class StreamClient:
    def __init__(self, address: str | socket.socket) -> None:
        if isinstance(address, str):
            host, port = address.rsplit(":", 1)
            address = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        self._socket = address
        self._input = self._socket.makefile("rb")
        self._messages: deque[bytes] = deque()

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def log_in(self, user: str, password: str, vhost: str) -> None:
        """Without a user, the client's certificate names one."""
        mechanism = string("PLAIN" if user else "EXTERNAL")
        self.call(Key.AUTHENTICATE, mechanism + sized(f"\0{user}\0{password}".encode()))
        self._send(Key.TUNE, bytes(8))
        self.call(Key.OPEN, string(vhost))

    def call(self, key: Key, fields: bytes) -> bytes:
        self._send(key, bytes(4) + fields)
        response = self._expect(RESPONSE | key)
        if int.from_bytes(response[4:6]) != OK:
            raise StreamError(response[4:6])
        return response[6:]

    def declare_publisher(self, publisher: int, stream: str, name: str = "") -> None:
        self.call(Key.DECLARE_PUBLISHER, bytes([publisher]) + string(name) + string(stream))

    def store_offset(self, name: str, stream: str, offset: int) -> None:
        self._send(Key.STORE_OFFSET, string(name) + string(stream) + offset.to_bytes(8))

    def publish(self, publisher: int, message: bytes, publishing_id: int = 0) -> None:
        entry = publishing_id.to_bytes(8) + sized(message)
        self._send(Key.PUBLISH, bytes([publisher]) + listed(entry))
        self._expect(Key.CONFIRM)

    def subscribe(self, subscription: int, stream: str, credit: int = 100) -> None:
        terms = struct.pack(">HH", FIRST, credit)
        self.call(Key.SUBSCRIBE, bytes([subscription]) + string(stream) + terms)

    def receive(self) -> bytes:
        if not self._messages:
            self._expect(Key.DELIVER)
        return self._messages.popleft()

    def _send(self, key: Key, fields: bytes) -> None:
        self._socket.sendall(sized(struct.pack(">HH", key, 1) + fields))

    def _expect(self, wanted: int) -> bytes:
        while True:
            head = self._input.read(8)
            if not head:
                raise ConnectionResetError("the broker has ended the socket")
            size, key, _version = struct.unpack(">IHH", head)
            fields = self._input.read(size - 4)
            if key == Key.CLOSE:
                raise StreamError(fields[4:6], fields[8:])
            if key == Key.PUBLISH_ERROR:
                raise StreamError(fields[-2:])
            if key == Key.DELIVER:
                self._keep_messages(fields[CHUNK_HEAD_BYTES:])
            if key == wanted:
                return fields

    def _keep_messages(self, entries: bytes) -> None:
        while entries:
            end = 4 + int.from_bytes(entries[:4])
            self._messages.append(entries[4:end])
            entries = entries[end:]
