"""STOMP 1.2, where subscriptions declare, bind and delete queues."""

from collections.abc import Mapping
from typing import ClassVar

from harness.rules.broker import PASSWORD
from harness.rules.way import NO_OPERATIONS, Message, Send, Take, Way, queue_arguments
from harness.rules.ways.amqp091 import Amqp091
from harness.stomp_client import StompClient, StompError

DURABLE = {"durable": "true", "auto-delete": "false"}


def destination(exchange: str, key: str) -> str:
    prefix = {"": "/amq/queue", "amq.topic": "/topic"}.get(exchange, f"/exchange/{exchange}")
    return f"{prefix}/{key}"


def headers_of(message: Message) -> dict[str, str]:
    headers = {"destination": destination(message.exchange, message.key), **message.headers}
    return headers | ({"user-id": message.user_id} if message.user_id else {})


class Stomp(Way):
    errors = (StompError,)
    causes: ClassVar[Mapping[str, str]] = {
        **Amqp091.causes,
        "revoked": "ACCESS_REFUSED",
        "size": "CONTENT_TOO_LARGE",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections count": "uncounted_connections",
        "it has no channels": "user_channels",
        "it has no such frame": """
            browse_permission exclusive_browse purge_permission exclusive_purge
            unbind_permission""",
        "it neither declares nor deletes exchanges": """
            declare_exchange_permission delete_exchange_permission reserved_exchange_name
            built_in_delete built_in_retype exchanges_max""",
        "it manages neither users nor MQTT sessions": "session_takeover administration_audit",
        "a publisher attaches nothing": "producers_max",
    }

    def prepare(self, message: Message) -> Send:
        client = self._connect()
        return lambda: client.call("SEND", headers_of(message), message.body)

    def prepare_transaction(self, message: Message) -> Send:
        client = self._connect()
        transaction = {"transaction": "1"}

        def send() -> None:
            client.send("BEGIN", transaction)
            client.send("SEND", headers_of(message) | transaction, message.body)
            client.call("COMMIT", transaction)

        return send

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        return self._subscribe(destination("", queue), {"prefetch-count": str(prefetch)}, count)

    def subscribe(self, key: str) -> Take:
        return self._subscribe(f"/topic/{key}", {"prefetch-count": "1"})

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        self._subscribe(f"/queue/{name}", queue_arguments(dead_letter_exchange))

    def delete_queue(self, name: str) -> None:
        headers = {"id": "0", "destination": "/topic/news", "x-queue-name": name, **DURABLE}
        client = self._connect()
        client.call("SUBSCRIBE", headers)
        client.call("UNSUBSCRIBE", headers)

    def bind(self, queue: str, key: str) -> None:
        self._subscribe(f"/topic/{key}", {"x-queue-name": queue, **DURABLE})

    def _subscribe(self, source: str, options: Mapping[str, str], count: int = 1) -> Take:
        client = self._connect()
        for number in range(count):
            headers = {"destination": source, "id": str(number), "ack": "client-individual"}
            client.call("SUBSCRIBE", {**headers, **options})

        def take() -> bytes:
            frame = client.receive()
            client.call("ACK", {"id": frame.headers["ack"]})
            return frame.body

        return take

    def _connect(self) -> StompClient:
        url = f"stomp://{self.broker.ports['stomp']}"
        client = StompClient(url, (self.user, PASSWORD), self.vhost.name)
        self.vhost.cleanup.callback(client.close)
        return client
