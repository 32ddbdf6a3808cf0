"""What the scenarios do over AMQP 0-9-1."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from urllib.parse import urlsplit

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness import TIMEOUT_SECONDS

PREFETCH = 100
END = "end"


class Channel:
    """A channel with confirms. `pika` is the library's own object."""

    def __init__(
        self,
        cleanup: ExitStack,
        port: int,
        login: tuple[str, str] = ("guest", "guest"),
        vhost: str = "/",
    ) -> None:
        credentials = pika.PlainCredentials(*login)
        parameters = pika.ConnectionParameters("127.0.0.1", port, vhost, credentials, heartbeat=0)
        self.pika = cleanup.enter_context(pika.BlockingConnection(parameters)).channel()
        self.pika.confirm_delivery()
        self.pika.basic_qos(prefetch_count=PREFETCH)

    def declare(self, queue: str, arguments: dict[str, Any] | None = None) -> None:
        self.pika.queue_declare(queue, durable=True, arguments=arguments)

    def publish(self, key: str, body: str, exchange: str = "", **properties: Any) -> None:
        self.pika.basic_publish(exchange, key, body, pika.BasicProperties(**properties))

    def get_all(self, queue: str) -> list[Any]:
        """The method, properties and body of each message that is ready. None is acked."""
        return list(iter(lambda: self.pika.basic_get(queue), (None, None, None)))

    def bodies(self, queue: str) -> list[str]:
        return [body.decode() for _, _, body in self.get_all(queue)]

    def consume(
        self,
        queue: str,
        count: int | None = None,
        arguments: dict[str, Any] | None = None,
        is_acked: Callable[[int], bool] = lambda _: True,
    ) -> list[str]:
        """Takes `count` bodies, or all those before the body `END`."""
        bodies: list[str] = []
        timeout = TIMEOUT_SECONDS
        for method, _, body in self.pika.consume(queue, False, False, arguments, timeout):
            assert method, f"{queue} has delivered only {bodies}"
            if body == END.encode():
                break
            if is_acked(len(bodies)):
                self.pika.basic_ack(method.delivery_tag)
            bodies.append(body.decode())
            if len(bodies) == count:
                break
        self.pika.cancel()
        return bodies

    def read_stream(self, stream: str, cursor: str | None = None) -> list[str]:
        """The bodies from the cursor or the first message on. It appends `END` to the stream."""
        self.publish(stream, END)
        start = {"x-stream-cursor": cursor} if cursor else {"x-stream-offset": "first"}
        return self.consume(stream, arguments=start)


def port_of(url: str) -> int:
    return urlsplit(url).port or 0


def numbered(word: str, numbers: range | list[int]) -> list[str]:
    return [f"{word} {number}" for number in numbers]
