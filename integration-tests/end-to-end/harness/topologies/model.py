"""A topology as plain data, and a reference model of its routing."""

import itertools
import re
from dataclasses import dataclass, field
from typing import Any

# These exchanges choose one destination, and the model accepts any.
CHOOSING_TYPES = ("x-consistent-hash", "x-modulus-hash", "x-random")
EXCHANGE_TYPES = ("direct", "fanout", "topic", "headers", *CHOOSING_TYPES)
# Added to the name of a linked queue, it names the target of its shovel.
TWIN = ".twin"
# MQTT clients publish to this exchange and subscribe to it.
TOPIC_EXCHANGE = "amq.topic"


@dataclass(frozen=True)
class Message:
    publisher: str
    number: int
    exchange: str
    key: str
    headers: dict[str, Any] = field(default_factory=dict)
    priority: int = 0
    ttl_ms: int | None = None
    # The native protocol's delay, which passes in the target queues.
    scheduled_ms: int = 0

    @property
    def id(self) -> str:
        return f"{self.publisher}#{self.number}"


@dataclass(frozen=True)
class Binding:
    destination: str
    key: str = ""
    arguments: dict[str, str] = field(default_factory=dict)


@dataclass
class Exchange:
    name: str
    type: str
    is_delayed: bool = False
    alternate: str | None = None
    bindings: list[Binding] = field(default_factory=list)

    def matches(self, binding: Binding, key: str, headers: dict[str, Any]) -> bool:
        if self.type == "direct":
            return binding.key == key
        if self.type == "topic":
            wildcards = {"*": r"\.[^.]+", "#": r"(\.[^.]+)*"}
            words = (wildcards.get(word, rf"\.{word}") for word in binding.key.split("."))
            return re.fullmatch("".join(words), f".{key}") is not None
        if self.type == "headers":
            wanted = dict(binding.arguments)
            combine = any if wanted.pop("x-match") == "any" else all
            return combine(headers.get(name) == value for name, value in wanted.items())
        return True


@dataclass
class Queue:
    name: str
    type: str = "classic"
    # The options that must be in force, without `x-`, and the two ways in which they are set.
    options: dict[str, Any] = field(default_factory=dict)
    arguments: dict[str, Any] = field(default_factory=dict)
    policy: dict[str, Any] = field(default_factory=dict)
    consumers: int = 1
    # How many times a message is dead-lettered on its way here.
    layer: int = 0
    # Its consumers start only once all other queues have delivered their messages.
    is_neglected: bool = False
    # A shovel moves its messages to a twin with the same options, where its consumers are. The
    # rules take the two for one queue, so the shovel may not lose, repeat or reorder anything.
    is_linked: bool = False

    @property
    def consumed_name(self) -> str:
        return self.name + TWIN if self.is_linked else self.name

    @property
    def is_stream(self) -> bool:
        return self.type == "stream"

    @property
    def has_one_active_consumer(self) -> bool:
        """A stream's readers share one cursor."""
        return self.is_stream or "single-active-consumer" in self.options

    @property
    def may_refuse(self) -> bool:
        return self.options.get("overflow") in ("reject-publish", "reject-publish-dlx")


@dataclass
class Topology:
    """An exchange comes after those that it routes to."""

    exchanges: dict[str, Exchange] = field(default_factory=dict)
    queues: dict[str, Queue] = field(default_factory=dict)
    # The exchanges that clients publish to.
    entries: list[str] = field(default_factory=list)

    def routes(self, name: str, key: str, headers: dict[str, Any]) -> set[frozenset[str]]:
        """Each set of queues that a message for this exchange or queue may reach."""
        if name not in self.exchanges:
            return {frozenset([name or key])}
        exchange = self.exchanges[name]
        matched = [b.destination for b in exchange.bindings if exchange.matches(b, key, headers)]
        if not matched and exchange.alternate:
            matched = [exchange.alternate]
        onward = [self.routes(destination, key, headers) for destination in matched]
        if onward and exchange.type in CHOOSING_TYPES:
            return set().union(*onward)
        return {frozenset().union(*choice) for choice in itertools.product(*onward)}

    def routes_after(self, message: Message, died_in: tuple[str, ...]) -> set[frozenset[str]]:
        """The routes of a message that was dead-lettered by these queues in turn."""
        exchange, key = message.exchange, message.key
        for name in died_in:
            options = self.queues[name].options
            if "dead-letter-exchange" not in options:
                return {frozenset()}
            exchange = options["dead-letter-exchange"]
            key = options.get("dead-letter-routing-key", key)
        return self.routes(exchange, key, message.headers)

    def exchange_delay_ms(self, message: Message) -> int:
        is_delayed = self.exchanges[message.exchange].is_delayed
        return int(message.headers.get("x-delay", 0)) if is_delayed else 0

    def may_refuse(self, message: Message) -> bool:
        """Whether a length limit may refuse the publish."""
        targets = itertools.chain(*self.routes_after(message, ()))
        is_limited = any(self.queues[name].may_refuse for name in targets)
        return is_limited and not self.exchange_delay_ms(message)
