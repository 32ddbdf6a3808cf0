"""AMQP 0-9-1, through Pika."""

from collections.abc import Mapping
from typing import Any, ClassVar

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness import eventually
from harness.rules.way import NO_OPERATIONS, Message, Send, Take, Way, queue_arguments


def publish_on(channel: Any, message: Message) -> None:
    properties = pika.BasicProperties(user_id=message.user_id, headers=dict(message.headers))
    channel.basic_publish(message.exchange, message.key, message.body, properties)


class Amqp091(Way):
    errors = (pika.exceptions.AMQPError,)
    causes: ClassVar[Mapping[str, str]] = {
        "access": "ACCESS_REFUSED",
        "revoked": "CONNECTION_FORCED",
        "owner": "RESOURCE_LOCKED",
        "reserved": "ACCESS_REFUSED",
        "kind": "PRECONDITION_FAILED",
        "internal": "internal",
        "user-id": "PRECONDITION_FAILED.*user.id",
        "size": "PRECONDITION_FAILED.*size",
        "quota": "PRECONDITION_FAILED.*-max",
        "count": "consumers",
        "connections": "NOT_ALLOWED.*connection limit",
        "channels": "NOT_ALLOWED.*channel limit",
        "queues": "PRECONDITION_FAILED.*queue limit",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections count": "uncounted_connections",
        "it manages neither users nor MQTT sessions": "session_takeover administration_audit",
        "a publisher attaches nothing": "producers_max",
    }

    def prepare(self, message: Message) -> Send:
        channel = self._channel()
        channel.confirm_delivery()
        return lambda: publish_on(channel, message)

    def prepare_transaction(self, message: Message) -> Send:
        channel = self._channel()
        channel.tx_select()

        def send() -> None:
            publish_on(channel, message)
            channel.tx_commit()

        return send

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        channel = self._channel()
        channel.basic_qos(prefetch_count=prefetch)
        deliveries: list[Any] = []
        for _ in range(count):
            channel.basic_consume(queue, lambda *delivery: deliveries.append(delivery))

        def has_delivery() -> bool:
            channel.connection.process_data_events()
            return bool(deliveries)

        def take() -> bytes:
            eventually("a delivery arrives", has_delivery)
            _, method, _, body = deliveries.pop(0)
            channel.basic_ack(method.delivery_tag)
            return bytes(body)

        return take

    def browse(self, queue: str) -> bytes:
        channel = self._channel()
        method, _, body = channel.basic_get(queue)
        channel.basic_reject(method.delivery_tag, requeue=True)
        return bytes(body)

    def purge(self, queue: str) -> None:
        self._channel().queue_purge(queue)

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        arguments = queue_arguments(dead_letter_exchange)
        self._channel().queue_declare(name, durable=True, arguments=arguments)

    def delete_queue(self, name: str) -> None:
        self._channel().queue_delete(name)

    def declare_exchange(self, name: str, kind: str = "topic") -> None:
        self._channel().exchange_declare(name, kind, durable=True)

    def delete_exchange(self, name: str) -> None:
        self._channel().exchange_delete(name)

    def bind(self, queue: str, key: str) -> None:
        self._channel().queue_bind(queue, "amq.topic", key)

    def unbind(self, queue: str, key: str) -> None:
        self._channel().queue_unbind(queue, "amq.topic", key)

    def _channel(self) -> Any:
        connection = self.broker.amqp(self.user, self.vhost.name)
        return self.vhost.cleanup.enter_context(connection).channel()
