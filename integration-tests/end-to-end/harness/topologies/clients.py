"""The clients' common state and connections, publishers and temporary subscribers."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from queue import Empty, SimpleQueue
from random import Random
from threading import Event
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from harness import Broker, Cluster

from .generate import HEADERS, draw_message
from .history import History, Publish
from .model import CHOOSING_TYPES, Message, Topology

MESSAGES_PER_PUBLISHER = 60
SCHEDULED_MESSAGES = 3
SUBSCRIPTIONS = 4
POLL_SECONDS = 0.05


@dataclass
class Run:
    """What the clients of one seed share."""

    cluster: Cluster
    vhost: str
    topology: Topology
    history: History = field(default_factory=History)
    stop: Event = field(default_factory=Event)
    # A restore keeps the redelivered flag only of a message with a requeue count.
    counts_every_requeue: bool = False
    # Dead letters, with their headers, that publishers may send again as an application's retry.
    retries: SimpleQueue[Message] = field(default_factory=SimpleQueue)

    @contextmanager
    def connection(self, random: Random) -> Iterator[Any]:
        """A connection to any broker. The block ends early if the test kills that broker."""
        connection = None
        while connection is None:
            broker, began = random.choice(self.cluster.brokers), time.monotonic()
            parameters = pika.URLParameters(broker.amqp_url)
            parameters.virtual_host, parameters.heartbeat = self.vhost, 0
            with self._tolerating_kill(broker.id, began):
                connection = pika.BlockingConnection(parameters)
        with self._tolerating_kill(broker.id, began):
            yield connection
            if connection.is_open:
                connection.close()

    @contextmanager
    def broker(self, random: Random) -> Iterator[Broker]:
        """Any broker. The block ends early if the test has killed that broker."""
        broker = random.choice(self.cluster.brokers)
        with self._tolerating_kill(broker.id, time.monotonic()):
            yield broker

    @contextmanager
    def _tolerating_kill(self, broker: int, began: float) -> Iterator[None]:
        try:
            yield
        except (pika.exceptions.AMQPConnectionError, ConnectionError):
            if broker != self.history.killed_broker or began > self.history.restarted_at:
                raise

    def record(self, message: Message) -> Publish:
        self.history.publishes[message.id] = Publish(message, time.monotonic())
        return self.history.publishes[message.id]


def publish(run: Run, name: str, random: Random) -> None:
    """Publishes one message at a time, so its confirmed messages are stored in order."""
    numbers = reversed(range(MESSAGES_PER_PUBLISHER))
    unsent = [draw_message(random, run.topology, name, number) for number in numbers]
    while unsent:
        with run.connection(random) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while unsent:
                message = unsent.pop()
                send(run, channel, as_retry(run, message) if random.random() < 0.2 else message)


def publish_scheduled(run: Run, name: str, random: Random) -> None:
    """Publishes with the native protocol, whose client would wait for a full queue."""
    for number in range(SCHEDULED_MESSAGES):
        drawn = draw_message(random, run.topology, name, number)
        headers = {header: drawn.headers[header] for header in HEADERS}
        message = Message(name, number, drawn.exchange, drawn.key, headers, scheduled_ms=300)
        if run.topology.may_refuse(message):
            continue
        flags = [f"--vhost={run.vhost}", f"--exchange={message.exchange}", f"--key={message.key}"]
        flags += [f"--header={header}={value}" for header, value in headers.items()]
        flags.append("--allow-unroutable")
        record = run.record(message)
        run.cluster.cli("publish", *flags, f"--delay={message.scheduled_ms}ms", message.id)
        record.outcome = "confirmed"


def subscribe_briefly(run: Run, _: str, random: Random) -> None:
    """Binds exclusive queues and leaves. Each repeats a binding, so no other route changes."""
    exchanges = [it for it in run.topology.exchanges.values() if it.type not in CHOOSING_TYPES]
    for exchange in random.sample(exchanges, min(SUBSCRIPTIONS, len(exchanges))):
        binding = random.choice(exchange.bindings)
        with run.connection(random) as connection:
            channel = connection.channel()
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, exchange.name, binding.key, binding.arguments)
            next(channel.consume(queue, inactivity_timeout=4 * POLL_SECONDS))


def as_retry(run: Run, message: Message) -> Message:
    """Gives `message` the route and headers of a dead letter, if there is one."""
    try:
        dead = run.retries.get_nowait()
    except Empty:
        return message
    headers = dead.headers | {"x-delay": message.headers.get("x-delay", 0)}
    return replace(message, exchange=dead.exchange, key=dead.key, headers=headers)


def properties_of(message: Message) -> Any:
    properties = pika.BasicProperties(headers=message.headers, priority=message.priority)
    if message.ttl_ms is not None:
        properties.expiration = str(message.ttl_ms)
    return properties


def send(run: Run, channel: Any, message: Message) -> None:
    record = run.record(message)
    try:
        channel.basic_publish(message.exchange, message.key, message.id, properties_of(message))
        record.outcome = "confirmed"
    except pika.exceptions.NackError:
        record.outcome = "nacked"
        if run.history.has_byte_limit:
            # Some messages must be left for the time after the refusals.
            time.sleep(POLL_SECONDS)
