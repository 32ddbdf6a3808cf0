"""A random topology in a tenant that is at `max-bytes` while its publishers run."""

from random import Random
from threading import Event
from typing import Any

from . import clients
from .declare import call
from .generate import draw_message
from .history import Publish
from .scenario import Scenario, running

# The worker's queue. Its jobs keep the tenant full until it has passed most of them on.
JOBS_QUEUE = "ballast"
JOBS = 40
JOB_BYTES = 200_000
MAX_BYTES = JOBS * JOB_BYTES // 2


class FullTenantScenario(Scenario):
    """Nobody raises the limit. A worker without confirms has to make the room."""

    def _exercise(self) -> None:
        run = self._run
        self._is_blocked = Event()
        with run.connection(self._random) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare(JOBS_QUEUE, durable=True)
            for _ in range(JOBS):
                channel.basic_publish("", JOBS_QUEUE, bytes(JOB_BYTES))
        path = f"vhost-limits/{run.vhost}/max-bytes"
        call(run.cluster.broker(1).http, "PUT", path, {"value": MAX_BYTES})
        run.history.has_byte_limit = True
        silent = self._start("silent", self._publish_until_blocked)
        self._wait("never_blocked", lambda: [] if self._is_blocked.is_set() else running([silent]))
        self._finite += [silent, self._start("worker", work)]
        super()._exercise()

    def _publish_until_blocked(self, run: clients.Run, name: str, random: Random) -> None:
        sent: list[Publish] = []
        with run.connection(random) as connection:
            connection.add_on_connection_blocked_callback(lambda *_: self._is_blocked.set())
            channel = connection.channel()
            while not self._is_blocked.is_set() and len(sent) < 10 * JOBS:
                sent.append(send_unconfirmed(run, channel, name, len(sent), random))
                connection.sleep(clients.POLL_SECONDS)
            if not self._is_blocked.is_set():
                raise AssertionError("the tenant never became full")
            connection.close()
            count_as_confirmed(run, sent)


def work(run: clients.Run, name: str, random: Random) -> None:
    """Turns each large job into a small message."""
    sent: list[Publish] = []
    while True:
        with run.connection(random) as connection:
            channel = connection.channel()
            first = len(sent)
            while method := channel.basic_get(JOBS_QUEUE)[0]:
                sent.append(send_unconfirmed(run, channel, name, len(sent), random))
                channel.basic_ack(method.delivery_tag)
            connection.close()
            count_as_confirmed(run, sent[first:])
            return


def send_unconfirmed(run: clients.Run, channel: Any, name: str, number: int, random: Random) -> Publish:
    message = draw_message(random, run.topology, name, number)
    record = run.record(message)
    channel.basic_publish(message.exchange, message.key, message.id, clients.properties_of(message))
    return record


def count_as_confirmed(run: clients.Run, sent: list[Publish]) -> None:
    """After a clean close, only a queue's own `reject-publish` may have dropped any."""
    for record in sent:
        if not run.topology.may_refuse(record.message):
            record.outcome = "confirmed"
