"""AMQP 1.0 clients. The usual rules judge them, and the bare message must also stay as sent."""

import itertools
import time
from contextlib import closing, suppress
from random import Random
from typing import Any

import proton  # type: ignore[import-not-found, unused-ignore]

from harness import segment
from harness.amqp10_client import Amqp10Client

from .clients import POLL_SECONDS, Run
from .consumer import DEPARTURES_MAX
from .devices import SETTLES, draw_messages
from .history import Delivery, Session
from .model import TWIN, Message, Queue

PUBLISHER = "amqp10"
CURSOR = {"rabbitmq:stream-cursor": "shared", "rabbitmq:stream-offset-spec": "first"}
OUTCOMES = {
    "ack": proton.Delivery.ACCEPTED,
    "requeue": proton.Delivery.MODIFIED,
    "reject": proton.Delivery.REJECTED,
}


def publish(run: Run, name: str, random: Random) -> None:
    """A released message counts as confirmed, so it is reported as lost if it had a queue."""
    unsent = draw_messages(run, name, random)
    while unsent:
        with (
            run.broker(random) as broker,
            closing(Amqp10Client(broker.amqp_url, run.vhost)) as client,
        ):
            while unsent:
                client.wait_for_credit()
                record = run.record(unsent.pop())
                outcome = client.send(encode(record.message))
                record.outcome = "nacked" if outcome == proton.Delivery.REJECTED else "confirmed"


def consume(queue: Queue, run: Run, name: str, random: Random) -> None:
    address = f"/queues/{segment(queue.consumed_name)}"
    filters = CURSOR if queue.is_stream else None
    for number in itertools.takewhile(lambda _: not run.stop.is_set(), itertools.count()):
        session = Session(f"{name}.{number}", time.monotonic())
        with (
            run.broker(random) as broker,
            closing(Amqp10Client(broker.amqp_url, run.vhost)) as client,
        ):
            link = client.receiver(address, random.choice([1, 4, 16]), filters)
            settles_left = random.randint(2, 20)
            while not run.stop.is_set() and (settles_left > 0 or number >= DEPARTURES_MAX):
                with suppress(TimeoutError):
                    message, transfer = client.receive(link, POLL_SECONDS)
                    delivery = decode(message, queue, session)
                    delivery.settle = "ack" if queue.is_stream else random.choice(SETTLES)
                    delivery.released_at = time.monotonic()
                    run.history.deliveries.append(delivery)
                    if delivery.settle == "requeue":
                        transfer.local.failed = run.counts_every_requeue or random.random() < 0.5
                        transfer.local.annotations = {proton.symbol("x-opt-tried-by"): name}
                    client.settle(transfer, OUTCOMES[delivery.settle])
                    settles_left -= 1
            if run.stop.is_set() or random.random() < 0.5:
                client.disconnect()
                session.end = "closed"
            else:
                session.end = "crashed"
        session.end = session.end or "killed"


def encode(message: Message) -> Any:
    """No other protocol has a subject, so it arrives only if the original sections do."""
    return proton.Message(
        message.id.encode(),
        inferred=True,
        durable=True,
        address=f"/exchanges/{segment(message.exchange)}/{segment(message.key)}",
        subject=message.id,
        priority=message.priority,
        # Proton omits a TTL of zero, which the broker treats like 1 ms.
        ttl=0 if message.ttl_ms is None else max(message.ttl_ms, 1) / 1000,
        properties=message.headers,
    )


def decode(message: Any, queue: Queue, session: Session) -> Delivery:
    name = bytes(message.body).decode()
    if name.startswith(f"{PUBLISHER}#") and message.subject != name:
        raise AssertionError(f"{name} has lost its subject on the way to {queue.name}")
    # The newest death comes first. A retry may bring older ones with it.
    died = list(message.annotations.get("x-opt-deaths", []))[: queue.layer][::-1]
    path = (*(death["queue"].removesuffix(TWIN) for death in died), queue.name)
    reasons = tuple(str(death["reason"]) for death in died)
    delivery = Delivery(name, path, reasons, session, time.monotonic())
    # A rejected dead letter has been acquired before, but is new to this queue.
    is_repeat = "x-delivery-count" in message.annotations
    delivery.is_redelivered = is_repeat and not message.first_acquirer
    if queue.is_stream:
        delivery.stream_offset = message.annotations["x-stream-offset"]
    return delivery
