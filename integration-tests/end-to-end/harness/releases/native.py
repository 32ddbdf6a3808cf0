"""Requests, publishes and deliveries of the native protocol, at whichever broker answers them.

The client in integration-tests/python shares no code with the binary under test.
"""

import importlib
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self, TypeVar

from harness import REPOSITORY, TIMEOUT_SECONDS

sys.path.append(str(REPOSITORY / "integration-tests/python"))
protocol: Any = importlib.import_module("bellwether")

T = TypeVar("T")
RETRY_SECONDS = 0.05


class Session:
    """Connections to one virtual host on the brokers at `addresses`."""

    def __init__(self, addresses: Sequence[str], vhost: str = "/", **login: str) -> None:
        self._first = addresses[0]
        self._options = {"virtual_host": vhost, "timeout": TIMEOUT_SECONDS, **login}
        self._connections: dict[str, Any] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.socket.close()

    def cluster_id(self) -> bytes:
        return bytes(self._connection(self._first).cluster)

    def request(self, *request: Any) -> Any:
        """The fields of the response."""
        return self._retry(lambda connection: connection.request(*request)[1:])

    def publish(
        self,
        key: str,
        bodies: Iterable[bytes],
        exchange: str = "",
        headers: dict[str, Any] | None = None,
        priority: int = 0,
        ttl_ms: int | None = None,
    ) -> None:
        """Waits for each message's confirm. The messages are not sent again after an error."""
        connection = self._connection(self._first)
        producer = connection.attach_producer()
        for number, body in enumerate(bodies, 1):
            message = (headers, body, priority, ttl_ms)
            connection.publish(producer, number, exchange, key, [message])
            connection.confirm(producer, number, number)
        connection.detach_producer(producer)

    def consume(self, queue: str, settlements: Sequence[int | None]) -> list[Any]:
        """Takes one delivery for each settlement. `None` leaves a message to be requeued."""

        def attach(connection: Any) -> tuple[Any, int]:
            return connection, connection.attach_consumer(queue, len(settlements))[0]

        connection, consumer = self._retry(attach)
        deliveries: list[Any] = connection.take(len(settlements))
        for settlement in (protocol.ACK, protocol.REJECT):
            chosen = [it for it, how in zip(deliveries, settlements) if how == settlement]
            if chosen:
                connection.settle(settlement, chosen)
        connection.detach_consumer(consumer)
        connection.deliveries.clear()
        return deliveries

    def _retry(self, action: Callable[[Any], T]) -> T:
        """Follows redirects, and waits for a queue that has no leader yet."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        address, redirects = self._first, 0
        while True:
            try:
                return action(self._connection(address))
            except protocol.BrokerError as error:
                if not error.retryable or time.monotonic() > deadline:
                    raise
                address = error.leader[1] if error.leader else self._first
            if redirects:
                time.sleep(RETRY_SECONDS)
            redirects += 1

    def _connection(self, address: str) -> Any:
        # The client sends heartbeats only while it waits, and a broker closes a silent connection.
        cached = self._connections.get(address)
        if cached and time.monotonic() - cached.said > cached.heartbeat_ms / 1000:
            self._connections.pop(address).socket.close()
        if address not in self._connections:
            heartbeat_ms = TIMEOUT_SECONDS * 1000
            connection = protocol.Connection(address, heartbeat_ms=heartbeat_ms, **self._options)
            self._connections[address] = connection
        return self._connections[address]
