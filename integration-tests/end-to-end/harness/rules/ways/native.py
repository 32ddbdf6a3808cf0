"""The native protocol, through the Python client. It checks nothing before it sends a request."""

import itertools
from collections.abc import Mapping
from functools import cache
from typing import Any, ClassVar
from uuid import UUID

from harness.rules.broker import native
from harness.rules.way import Basis, Message, Refused, Send, Take, Way

KINDS = {"fanout": 2, "topic": 3}
BROWSE = 50
CHANGED = 61
REMOVE_MESSAGES = 213
PAUSE_QUEUE = 214
# An envelope of version 1 without a checksum, and AMQP property flags for only a user-id.
ONLY_USER_ID = b"\x01\xff\xff\0\0\0\0" + b"\x00\x10"


class Native(Way):
    errors = (native.BrokerError, Refused)
    causes: ClassVar[Mapping[str, str]] = {
        "access": "code 208|^error: .*may not",
        "revoked": "code 208",
        "owner": "code 206",
        "reserved": "code 208",
        "kind": "code 204",
        "internal": "internal",
        "size": "code 300",
        "quota": "code 211",
        "count": "code 106",
        "connections": "code 106",
        "queues": "code 211",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        "its connections count": "uncounted_connections",
        "it has no channels": "user_channels",
        "it has no transactions": "transaction_permission transaction_alarm",
        "native programs keep their amq. names": "reserved_queue_name reserved_exchange_name",
    }
    # Released programs forward messages with all their headers.
    removes_foreign_user_id = True

    def prepare(self, message: Message) -> Send:
        connection = self._connect()
        headers: dict[str, Any] = dict(message.headers)
        if message.user_id:
            name = message.user_id.encode()
            headers["x-amqp-properties"] = ONLY_USER_ID + bytes([len(name)]) + name
        # Credit from before an alarm stays valid, so the producer attaches at its first publish.
        producer = cache(connection.attach_producer)
        numbers = itertools.count(1)

        def send() -> None:
            handle = producer()
            number = next(numbers)
            messages = [(headers, message.body)]
            connection.pump(lambda: connection.credit[handle][0] >= number)
            connection.publish(handle, number, message.exchange, message.key, messages)
            connection.confirm(handle, number, number)

        return send

    def attach_producers(self, count: int) -> None:
        connection = self._connect()
        for _ in range(count):
            connection.attach_producer()

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        connection = self._connect()
        for _ in range(count):
            connection.attach_consumer(queue, prefetch)

        def take() -> bytes:
            connection.pump(lambda: connection.deliveries or connection.closed)
            if not connection.deliveries:
                raise connection.closed.popitem()[1]
            deliveries = connection.take(1)
            connection.settle(native.ACK, deliveries)
            return bytes(deliveries[0].body)

        return take

    def browse(self, queue: str) -> bytes:
        _queue, _epoch, runs, *_ = self._connect().ask(BROWSE, BROWSE, queue, 0, None, 1, 1024)
        _headers, body, *_ = runs[0][6][0]
        return bytes(body)

    def purge(self, queue: str) -> None:
        self._connect().purge_queue(queue)

    def remove(self, queue: str, basis: Basis) -> None:
        encoded = [UUID(basis[0]).bytes, basis[1]]
        self._connect().ask(CHANGED, REMOVE_MESSAGES, queue, encoded, [[0, 100]], False)

    def pause(self, queue: str) -> None:
        self._connect().ask(native.DONE, PAUSE_QUEUE, queue, True)

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        if dead_letter_exchange:
            self._run("queue", "declare", name, f"--dead-letter-exchange={dead_letter_exchange}")
        else:
            self._connect().declare_queue(name)

    def delete_queue(self, name: str) -> None:
        self._connect().delete_queue(name)

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        self._connect().declare_exchange(name, KINDS[kind])

    def delete_exchange(self, name: str) -> None:
        self._connect().delete_exchange(name)

    def bind(self, queue: str, key: str) -> None:
        self._connect().bind("amq.topic", queue, key)

    def unbind(self, queue: str, key: str) -> None:
        self._connect().unbind("amq.topic", queue, key)

    def erase_session(self, client_id: str) -> None:
        self._run("session", "delete", client_id)

    def make_administrator(self, user: str) -> None:
        self._run("user", "tags", user, "administrator")

    def _connect(self) -> Any:
        return self.vhost.cleanup.enter_context(self.broker.native(self.user, self.vhost.name))

    def _run(self, *arguments: str) -> None:
        """Makes a request that the Python client lacks."""
        done = self.broker.cli(self.user, *arguments, f"--vhost={self.vhost.name}")
        if done.returncode:
            raise Refused(done.stderr)
