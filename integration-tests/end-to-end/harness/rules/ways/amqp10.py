"""AMQP 1.0, through Qpid Proton, with RabbitMQ's management requests."""

from collections.abc import Mapping
from typing import Any, ClassVar

import proton  # type: ignore[import-not-found, unused-ignore]

from harness.amqp10_client import Amqp10Client, Amqp10Error
from harness.rules.broker import PASSWORD
from harness.rules.way import NO_OPERATIONS, Message, Refused, Send, Take, Way, queue_arguments


class Amqp10(Way):
    errors = (Amqp10Error, Refused)
    causes: ClassVar[Mapping[str, str]] = {
        "access": "unauthorized-access|^403",
        "revoked": "unauthorized-access",
        "owner": "resource-locked|^400.*exclusive",
        "reserved": "^403",
        "kind": "^409",
        "internal": "internal",
        "user-id": "unauthorized-access.*user.id",
        "size": "message-size-exceeded",
        "quota": "^4.*-max",
        "count": "resource-limit-exceeded",
        "connections": "resource-limit-exceeded.*connection limit",
        "channels": "resource-limit-exceeded.*channel limit",
        "queues": "^4.*queue limit",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections count": "uncounted_connections",
        "the broker offers it no transactions": "transaction_permission transaction_alarm",
        "the broker offers it no distribution mode copy": "browse_permission exclusive_browse",
        "it manages neither users nor MQTT sessions": "session_takeover administration_audit",
    }

    def stay_connected(self) -> None:
        self._connect().wait_for_credit()

    def prepare(self, message: Message) -> Send:
        sent = proton.Message(message.body, inferred=True, properties=dict(message.headers))
        sent.address = f"/queues/{message.key}"
        if message.exchange:
            sent.address = f"/exchanges/{message.exchange}/{message.key}"
        if message.user_id:
            sent.user_id = message.user_id.encode()
        client = self._connect()

        def send() -> None:
            if client.send(sent) != proton.Delivery.ACCEPTED:
                raise Refused(client.last_error)

        return send

    def attach_producers(self, count: int) -> None:
        # The client starts with one sender.
        client = self._connect()
        for _ in range(count - 1):
            client.sender("/exchanges/amq.topic/news")

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        return self._receive(f"/queues/{queue}", prefetch, count)

    def subscribe(self, key: str) -> Take:
        return self._receive(f"/exchange/amq.topic/{key}")

    def purge(self, queue: str) -> None:
        self._manage("DELETE", f"/queues/{queue}/messages")

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        arguments = queue_arguments(dead_letter_exchange)
        self._manage("PUT", f"/queues/{name}", {"durable": True, "arguments": arguments})

    def delete_queue(self, name: str) -> None:
        self._manage("DELETE", f"/queues/{name}")

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        self._manage("PUT", f"/exchanges/{name}", {"type": kind, "durable": True})

    def delete_exchange(self, name: str) -> None:
        self._manage("DELETE", f"/exchanges/{name}")

    def bind(self, queue: str, key: str) -> None:
        body = {"source": "amq.topic", "destination_queue": queue, "binding_key": key}
        self._manage("POST", "/bindings", body)

    def unbind(self, queue: str, key: str) -> None:
        self._manage("DELETE", f"/bindings/src=amq.topic;dstq={queue};key={key};args=")

    def _receive(self, address: str, credit: int = 1, count: int = 1) -> Take:
        client = self._connect()
        links = [client.receiver(address, credit) for _ in range(count)]

        def take() -> bytes:
            message, delivery = client.receive(links[0])
            client.settle(delivery, proton.Delivery.ACCEPTED)
            return bytes(message.body)

        return take

    def _manage(self, method: str, path: str, body: Any = None) -> None:
        response = self._connect().manage(method, path, body)
        if int(response.subject) >= 300:
            raise Refused(f"{response.subject} {response.body}")

    def _connect(self) -> Amqp10Client:
        url = f"amqp://{self.broker.ports['amqp']}"
        client = Amqp10Client(url, self.vhost.name, (self.user, PASSWORD))
        self.vhost.cleanup.callback(client.close)
        return client
