"""The stream protocol. Its queues are streams, and its exchanges are super streams."""

from collections.abc import Mapping
from typing import ClassVar

import proton  # type: ignore[import-not-found, unused-ignore]

from harness.rules.broker import PASSWORD
from harness.rules.way import NO_OPERATIONS, Message, Send, Take, Way
from harness.stream_client import Key, StreamClient, StreamError, listed, string


class Stream(Way):
    errors = (StreamError,)
    causes: ClassVar[Mapping[str, str]] = {
        "connections": "^code 12:",
        **dict.fromkeys(("access", "revoked", "owner", "reserved"), "^code 16:"),
        **dict.fromkeys(("user-id", "size", "quota", "count", "queues"), "^code 17:"),
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections count": "uncounted_connections",
        "it has no channels": "user_channels",
        "it has no such frame": """
            browse_permission exclusive_browse purge_permission exclusive_purge
            transaction_permission transaction_alarm""",
        "it publishes to streams, and through no exchange": """
            queue_publish_permission topic_write_permission internal_exchange""",
        "it subscribes to no exchange": """
            subscribe_permission subscribe_audit subscriber_revocation topic_read_permission
            built_in_exists""",
        "it binds and deletes only the parts of super streams": """
            bind_permission unbind_permission exclusive_bind bindings_max
            delete_exchange_permission built_in_delete built_in_retype""",
        "a stream has no owner, no dead letters and no max-length": """
            exclusive_consume dead_letter_permission operator_policy""",
        "its consumers hold no messages": "prefetch_max",
        "it manages neither users nor MQTT sessions": "session_takeover administration_audit",
    }
    uses_streams = True
    written_object = "jobs"
    audited_object = "jobs"

    def stay_connected(self) -> None:
        self._connect()

    def prepare(self, message: Message) -> Send:
        sent = proton.Message(message.body, inferred=True, properties=dict(message.headers))
        if message.user_id:
            sent.user_id = message.user_id.encode()
        client = self._connect()
        client.declare_publisher(0, self.written_object)

        def send() -> None:
            try:
                client.publish(0, bytes(sent.encode()))
            except ConnectionError:
                # A client learns why its socket was ended only when it returns.
                self._connect().declare_publisher(0, self.written_object)
                raise

        return send

    def attach_producers(self, count: int) -> None:
        self.vhost.add_queue(self.written_object)
        client = self._connect()
        for number in range(count):
            client.declare_publisher(number, self.written_object)

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        client = self._connect()
        for number in range(count):
            client.subscribe(number, queue)

        def take() -> bytes:
            received = proton.Message()
            try:
                received.decode(client.receive())
            except ConnectionError:
                self._connect().subscribe(0, queue)
                raise
            return bytes(received.body)

        return take

    def subscribe(self, key: str) -> Take:
        self.vhost.add_queue("subscription", key=key)
        return self.consume("subscription")

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        try:
            self._connect().call(Key.CREATE, string(name) + listed())
        except StreamError as error:
            exists_already = str(error).startswith("code 5:")
            if not exists_already:
                raise

    def delete_queue(self, name: str) -> None:
        self._connect().call(Key.DELETE, string(name))

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        partitions = listed(string(f"part-of-{name}")) + listed(string("0"))
        self._connect().call(Key.CREATE_SUPER_STREAM, string(name) + partitions + listed())

    def _connect(self) -> StreamClient:
        client = StreamClient(self.broker.ports["rabbitmq-stream"])
        self.vhost.cleanup.callback(client.close)
        client.log_in(self.user, PASSWORD, self.vhost.name)
        return client
