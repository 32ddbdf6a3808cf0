"""The virtual host of one cell, where an administrator prepares a request and checks its effect."""

import re
from contextlib import ExitStack

from harness.rules.broker import ADMIN, USER, Broker


class Vhost:
    def __init__(self, broker: Broker, name: str, cleanup: ExitStack, streams: bool = False) -> None:
        """With `streams`, the queues without an owner are streams."""
        self._streams = streams
        self.broker = broker
        self.name = name
        self.cleanup = cleanup
        broker.api("PUT", f"vhosts/{name}", {})
        cleanup.callback(broker.api, "DELETE", f"vhosts/{name}")
        self.permit()
        self.channel = cleanup.enter_context(broker.amqp(ADMIN, name)).channel()
        self.channel.confirm_delivery()

    def permit(self, user: str = USER, **patterns: str) -> None:
        """An omitted pattern permits everything."""
        everything = dict.fromkeys(("configure", "write", "read"), ".*")
        self.broker.api("PUT", f"permissions/{self.name}/{user}", everything | patterns)

    def deny(self, user: str = USER, **names: str) -> None:
        """Permits everything except the given name for `configure`, `write` or `read`."""
        self.permit(user, **{right: f"^(?!{re.escape(name)}$).*" for right, name in names.items()})

    def permit_topics(self, write: str = ".*", read: str = ".*") -> None:
        body = {"exchange": "amq.topic", "write": write, "read": read}
        self.broker.api("PUT", f"topic-permissions/{self.name}/{USER}", body)

    def add_queue(self, name: str, messages: int = 0, key: str = "", owned: bool = False) -> None:
        """`key` binds it to amq.topic, and `owned` makes it the administrator's exclusive queue."""
        arguments = {"x-queue-type": "stream"} if self._streams and not owned else {}
        self.channel.queue_declare(name, durable=not owned, exclusive=owned, arguments=arguments)
        if key:
            self.channel.queue_bind(name, "amq.topic", key)
        for _ in range(messages):
            self.channel.basic_publish("", name, b"job")

    def ready(self, queue: str) -> int:
        return int(self.channel.queue_declare(queue, passive=True).method.message_count)

    def next_user_id(self, queue: str) -> object:
        """The `user-id` of the first message, which a queue then no longer counts as ready."""
        if not self._streams:
            return self.channel.basic_get(queue)[1].user_id
        self.channel.basic_qos(prefetch_count=1)
        return next(self.channel.consume(queue, arguments={"x-stream-offset": "first"}))[1].user_id

    def has(self, kind: str, name: str) -> bool:
        """`kind` is `queues` or `exchanges`."""
        return name in [it["name"] for it in self.broker.api("GET", f"{kind}/{self.name}")]

    def keys(self, queue: str) -> list[str]:
        bindings = self.broker.api("GET", f"queues/{self.name}/{queue}/bindings")
        return [it["routing_key"] for it in bindings if it["source"]]
