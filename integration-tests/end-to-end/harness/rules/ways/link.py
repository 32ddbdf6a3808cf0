"""Links: shovels within the virtual host that the user owns. A refusal blocks or stops them."""

import itertools
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, ClassVar

from harness import eventually
from harness.rules.broker import IMPERSONATOR
from harness.rules.way import NO_OPERATIONS, Message, Refused, Send, Take, Way, queue_arguments
from harness.rules.ways.amqp091 import Amqp091, publish_on

NAMES = (f"shovel-{number}" for number in itertools.count())


class Link(Way):
    causes: ClassVar[Mapping[str, str]] = {
        **Amqp091.causes,
        "access": "^401|ACCESS_REFUSED",
        "revoked": "CONNECTION_FORCED|ACCESS_REFUSED",
    }
    exempt: ClassVar[Mapping[str, str]] = {
        **NO_OPERATIONS,
        "its connections do not count": "vhost_connections user_connections user_channels",
        "it binds and deletes only its own queue": """
            bind_permission unbind_permission delete_queue_permission exclusive_bind
            exclusive_delete bindings_max""",
        "it neither browses nor purges": """
            browse_permission exclusive_browse purge_permission exclusive_purge""",
        "a shovel neither declares nor deletes exchanges": """
            declare_exchange_permission delete_exchange_permission reserved_exchange_name
            built_in_delete built_in_retype exchanges_max""",
        "it has one consumer and one producer": "consumers_max producers_max",
        "it has no transactions": "transaction_permission transaction_alarm",
        "it manages neither users nor MQTT sessions": "session_takeover administration_audit",
        "it settles only after a publish, which the alarm holds": "settle_during_alarm",
    }
    # The broker already refuses the definition.
    audited_object = "shovel"
    # The first one puts the message into the source queue.
    publishes_per_message = 2

    def prepare(self, message: Message) -> Send:
        name = next(NAMES)
        self.vhost.add_queue(name)
        waiting = replace(message, exchange="", key=name)
        if message.user_id:
            Amqp091(self.vhost).as_user(IMPERSONATOR).publish(waiting)
        else:
            publish_on(self.vhost.channel, waiting)
        target = {"dest_exchange": message.exchange, "dest_exchange_key": message.key}
        if not message.exchange:
            target = {"dest_queue": message.key}
        numbers = itertools.count(1)

        def send() -> None:
            number = next(numbers)
            if number == 1:
                self._start(name, src_queue=name, **target)
            else:
                publish_on(self.vhost.channel, waiting)
            self._wait(name, lambda link: link["forwarded"] == number)

        return send

    def consume(self, queue: str, prefetch: int = 1, count: int = 1) -> Take:
        return self._forward(src_queue=queue, src_prefetch_count=prefetch)

    def hold(self, queue: str, prefetch: int) -> None:
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        self.vhost.channel.queue_declare("full", durable=True, arguments=full)
        self.vhost.channel.basic_publish("", "full", b"job")
        self._start(next(NAMES), src_queue=queue, src_prefetch_count=prefetch, dest_queue="full")

    def subscribe(self, key: str) -> Take:
        return self._forward(src_exchange="amq.topic", src_exchange_key=key)

    def declare_queue(self, name: str, dead_letter_exchange: str = "") -> None:
        shovel = next(NAMES)
        arguments = queue_arguments(dead_letter_exchange)
        self._start(shovel, src_queue=name, src_queue_args=arguments, dest_exchange="amq.direct")
        self._wait(shovel, lambda link: link["state"] == "running")

    def _forward(self, **source: Any) -> Take:
        name = next(NAMES)
        self.vhost.add_queue(name)
        self._start(name, dest_queue=name, **source)
        self._wait(name, lambda link: link["state"] == "running")

        def take() -> bytes:
            self._wait(name, lambda _: self.vhost.ready(name))
            return bytes(self.vhost.channel.basic_get(name, auto_ack=True)[2])

        return take

    def _start(self, name: str, **keys: Any) -> None:
        value = {key.replace("_", "-"): value for key, value in keys.items()}
        value |= dict.fromkeys(("src-uri", "dest-uri"), f"amqp:///{self.vhost.name}")
        response = self.broker.http(self.user).put(f"/api/{self._path(name)}", {"value": value})
        if response.status != 201:
            raise Refused(f"{response.status} {response.json['reason']}")

    def _wait(self, name: str, is_done: Callable[[Any], object]) -> None:
        def check() -> object:
            link = self._status(name)
            # A link that an alarm blocks has not been refused.
            if link and link.get("reason") and "memory" not in link["reason"]:
                self.broker.api("DELETE", self._path(name))
                raise Refused(link["reason"])
            return link and is_done(link)

        eventually(f"{name} has succeeded or failed", check)

    def _status(self, name: str) -> Any:
        links = self.broker.api("GET", "bellwether/links")
        return next((link for link in links if link["name"] == name), None)

    def _path(self, name: str) -> str:
        return f"parameters/shovel/{self.vhost.name}/{name}"
