"""A consumer that acks, requeues and rejects, and sometimes closes, cancels or crashes."""

import socket
import time
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any

import pika  # type: ignore[import-untyped, import-not-found, unused-ignore]

from .clients import POLL_SECONDS, Run
from .history import Delivery, Session, Settle
from .model import TWIN, Queue

# Few enough that no message reaches a quorum queue's default delivery limit of 20.
DEPARTURES_MAX = 3
CURSOR = {"x-stream-cursor": "shared", "x-stream-offset": "first"}


def consume(queue: Queue, run: Run, name: str, random: Random, number: int = 0) -> None:
    """Runs one session after another, from session `number` on."""
    while not run.stop.is_set():
        session = Session(f"{name}.{number}", time.monotonic())
        departure = random.choice(["close", "cancel", "crash"]) if number < DEPARTURES_MAX else None
        number += 1
        with run.connection(random) as connection:
            consumer = Consumer(run, queue, session, random, connection.channel())
            consumer.work(departure)
            if departure == "cancel":
                # The idle channel stays open, and must not keep its successors waiting.
                consume(queue, run, name, random, number)
            if departure == "crash":
                crash(connection)
                session.end = "crashed"
            else:
                connection.close()
                session.end = "closed"
        session.end = session.end or "killed"


class Consumer:
    """One session's use of its channel."""

    def __init__(
        self, run: Run, queue: Queue, session: Session, random: Random, channel: Any
    ) -> None:
        self._run, self._queue, self._session = run, queue, session
        self._random, self._channel = random, channel
        self._held: dict[int, Delivery] = {}
        self._settles_left = random.randint(2, 20)
        self._owes_departure = False

    def work(self, departure: str | None) -> None:
        """Returns when it is time to depart, normally with messages held, or at the run's end."""
        pulls = not self._queue.has_one_active_consumer and self._random.random() < 0.15
        tag = None if pulls else self._subscribe()
        while not self._run.stop.is_set():
            if pulls and (got := self._channel.basic_get(self._queue.consumed_name))[0]:
                self._receive(self._channel, *got)
            self._channel.connection.process_data_events(0 if self._held else POLL_SECONDS)
            if departure and (self._settles_left <= 0 if self._held else self._owes_departure):
                break
            if self._held:
                self._settle_one(will_depart=departure is not None)
        if departure == "cancel":
            if tag:
                self._channel.basic_cancel(tag)
            while self._held:
                self._settle_one(will_depart=True)
        for delivery in self._held.values():
            delivery.released_at = time.monotonic()

    def _subscribe(self) -> Any:
        self._channel.basic_qos(prefetch_count=self._random.choice([1, 4, 16]))
        arguments = CURSOR if self._queue.is_stream else None
        name = self._queue.consumed_name
        return self._channel.basic_consume(name, self._receive, arguments=arguments)

    def _receive(self, _: Any, method: Any, properties: Any, body: bytes) -> None:
        message, headers = self._run.history.publishes[body.decode()].message, properties.headers
        # The newest death comes first. A retry may bring older ones with it.
        died = headers.get("x-death", [])[: self._queue.layer][::-1]
        path = (*(death["queue"].removesuffix(TWIN) for death in died), self._queue.name)
        reasons = tuple(death["reason"] for death in died)
        delivery = Delivery(message.id, path, reasons, self._session, time.monotonic())
        delivery.is_redelivered = method.redelivered
        if self._queue.is_stream:
            delivery.stream_offset = int(headers.pop("x-stream-offset"))
        self._held[method.delivery_tag] = delivery
        self._run.history.deliveries.append(delivery)
        if died:
            self._run.retries.put(replace(message, headers=headers))

    def _settle_one(self, will_depart: bool) -> None:
        choices: list[Settle] = ["ack"] * 6
        if not self._queue.is_stream:
            choices += ["requeue", "reject", "reject", "reject"]
        elif will_depart:
            choices += ["requeue"]
        tag = self._random.choice(list(self._held))
        delivery = self._held.pop(tag)
        delivery.settle, delivery.released_at = self._random.choice(choices), time.monotonic()
        self._settles_left -= 1
        if delivery.settle == "ack":
            self._channel.basic_ack(tag)
        else:
            self._channel.basic_nack(tag, requeue=delivery.settle == "requeue")
            # A stream leaves a requeued message for the cursor's next reader.
            self._owes_departure = self._queue.is_stream


def crash(connection: Any) -> None:
    """Breaks the socket without a goodbye, for which pika has no public method."""
    # The shutdown fails if a killed broker has already reset the socket.
    with suppress(OSError):
        connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)
    with suppress(pika.exceptions.AMQPConnectionError):
        connection.close()
